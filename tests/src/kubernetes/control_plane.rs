//! etcd, the API server, the scheduler and the controller manager.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::Result;
use deployment::{Account, tail};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::json;

use super::isolation::{SERVICE_NETWORK, owner};
use super::{API_SERVICE, Api, HOST, resolver_configuration, services};
use crate::scratch::Scratch;
use crate::wait_for;

/// The default namespace of kubectl and helm. It enforces the Pod Security level `restricted`.
pub const NAMESPACE: &str = "pg";
const START_TIMEOUT: Duration = Duration::from_secs(300);
const API_SERVER: &str = "kube-apiserver";

/// Its directory has each program's log, and `audit.log` with the requests of service accounts.
pub struct ControlPlane {
    pub api: Api,
    processes: Mutex<BTreeMap<&'static str, Child>>,
    scratch: Scratch,
}

impl ControlPlane {
    /// Starts all programs. Call it inside [`super::isolated`].
    pub fn start(name: &str) -> ControlPlane {
        ControlPlane::start_with_grace(name, Duration::from_secs(30))
    }

    /// A Node counts as dead after this time without a heartbeat.
    pub fn start_with_grace(name: &str, grace: Duration) -> ControlPlane {
        assert!(
            owner().is_some(),
            "a control plane changes the network and the resolver"
        );
        let scratch = Scratch::new(&Account::caller(), name);
        let plane = ControlPlane {
            api: write_configuration(scratch.path()).expect("configure the control plane"),
            processes: Mutex::default(),
            scratch,
        };
        plane.start_services();
        plane.spawn(
            "etcd",
            "--data-dir=etcd --unsafe-no-fsync --logger=zap --log-level=error",
        );
        plane.start_api_server();
        let common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0";
        plane.spawn("kube-scheduler", common);
        plane.spawn(
            "kube-controller-manager",
            &format!(
                "{common} --root-ca-file=ca.crt --flex-volume-plugin-dir=plugins --kube-api-qps=200
                 --node-monitor-grace-period={grace:?} --node-monitor-period=2s"
            ),
        );
        plane.create_defaults();
        plane
    }

    pub fn directory(&self) -> &Path {
        self.scratch.path()
    }

    /// Returns an administrator's file. It refers to `ca.crt` in the same directory.
    pub fn kubeconfig(&self) -> PathBuf {
        self.directory().join("kubeconfig")
    }

    fn log(&self, program: &str) -> PathBuf {
        self.directory().join(format!("{program}.log"))
    }

    fn spawn(&self, program: &'static str, flags: &str) -> u32 {
        let log = || {
            File::options()
                .create(true)
                .append(true)
                .open(self.log(program))
                .expect("open a log")
        };
        let mut command = self.command(program);
        // Go's programs start with less CPU time if they collect garbage less often.
        command.args(flags.split_whitespace()).env("GOGC", "300");
        command.stdin(Stdio::null()).stdout(log()).stderr(log());
        let mut processes = self.processes.lock();
        processes.insert(program, command.spawn().expect(program));
        processes[program].id()
    }

    fn start_services(&self) {
        let hosts = self.directory().join("hosts");
        let flags = format!(
            "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --address=/#/ --addn-hosts=hosts
             --bind-interfaces --listen-address={HOST}"
        );
        services::serve(&self.api, hosts, self.spawn("dnsmasq", &flags));
        self.try_run("mount", &["--bind", "resolv.conf", "/etc/resolv.conf"], "")
            .expect("use the cluster's DNS");
    }

    /// Starts the API server, and waits until it is ready.
    pub fn start_api_server(&self) {
        let flags = format!(
            "--etcd-servers=http://127.0.0.1:2379 --bind-address={HOST} --advertise-address={HOST}
             --tls-cert-file=server.crt --tls-private-key-file=server.key --token-auth-file=tokens.csv
             --authorization-mode=RBAC --service-cluster-ip-range={SERVICE_NETWORK}
             --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=server.crt
             --service-account-signing-key-file=server.key --kubelet-preferred-address-types=InternalIP
             --disable-admission-plugins=TaintNodesByCondition --enable-priority-and-fairness=false
             --audit-policy-file=audit.json --audit-log-path=audit.log"
        );
        self.spawn(API_SERVER, &flags);
        self.wait_for_path("/readyz");
    }

    pub fn kill_api_server(&self) {
        stop(
            &mut self
                .processes
                .lock()
                .remove(API_SERVER)
                .expect("the API server runs"),
        );
    }

    fn wait_for_path(&self, path: &str) {
        wait_for(path, START_TIMEOUT, || {
            for (program, process) in self.processes.lock().iter_mut() {
                assert!(
                    matches!(process.try_wait(), Ok(None)),
                    "{program} has exited:\n{}",
                    tail(&self.log(program))
                );
            }
            self.api.get(path).is_some()
        });
    }

    fn create_defaults(&self) {
        let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
        self.api.create(
            "/api/v1/namespaces",
            &json!({"metadata": {"name": NAMESPACE, "labels": labels}}),
        );
        let class = json!({
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
            "allowVolumeExpansion": true,
            "volumeBindingMode": "WaitForFirstConsumer",
        });
        self.api.create("/apis/storage.k8s.io/v1/storageclasses", &class);
        self.wait_for_path(&format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts/default"));
    }

    /// Offers a Node's directory as a volume of the default class. It serves one claim of any size.
    pub fn add_volume(&self, name: &str, node: &str, path: &str) {
        let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
        let volume = json!({
            "metadata": {"name": name},
            "spec": {
                "storageClassName": "local",
                "capacity": {"storage": "1Pi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": path},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
            },
        });
        self.api.create("/api/v1/persistentvolumes", &volume);
    }
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let warnings = self.try_kubectl(&["events", "--types=Warning"]);
            eprintln!("{}", warnings.unwrap_or_else(|error| error));
        }
        self.processes.get_mut().values_mut().for_each(stop);
    }
}

fn stop(process: &mut Child) {
    let _already_gone = process.kill().and_then(|()| process.wait());
}

/// Writes keys and configuration files, and returns a client that uses them.
fn write_configuration(directory: &Path) -> Result<Api> {
    fs::set_permissions(directory, fs::Permissions::from_mode(0o700))?;
    let (authority_key, key) = (KeyPair::generate()?, KeyPair::generate()?);
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters
        .distinguished_name
        .push(DnType::CommonName, "kubernetes");
    let authority = parameters.self_signed(&authority_key)?.pem();
    let names = [HOST, API_SERVICE, "kubernetes.default.svc"].map(str::to_owned);
    let certificate =
        CertificateParams::new(names)?.signed_by(&key, &Issuer::new(parameters, authority_key))?;
    let (url, token) = (format!("https://{HOST}:6443"), uuid::Uuid::new_v4().to_string());
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": {"server": url, "certificate-authority": "ca.crt"}}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin", "namespace": NAMESPACE}}],
        "current-context": "test",
    });
    let audit = json!({
        "apiVersion": "audit.k8s.io/v1",
        "kind": "Policy",
        "omitStages": ["RequestReceived"],
        "rules": [{"level": "Metadata", "userGroups": ["system:serviceaccounts"]}],
    });
    for (name, content) in [
        ("ca.crt", authority.clone()),
        ("server.crt", certificate.pem()),
        ("server.key", key.serialize_pem()),
        ("tokens.csv", format!("{token},admin,admin,system:masters\n")),
        ("kubeconfig", kubeconfig.to_string()),
        ("audit.json", audit.to_string()),
        ("resolv.conf", resolver_configuration(NAMESPACE)),
    ] {
        fs::write(directory.join(name), content)?;
    }
    Api::new(url, authority.as_bytes(), token)
}

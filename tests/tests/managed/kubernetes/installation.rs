//! A cluster for one test, and the steps of a user of the chart. Functions without `try_` panic if they fail.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use deployment::{Binaries, tail, workspace_root};
use pg_quorum_tests::kubernetes::{ControlPlane, NAMESPACE, Objects, has_condition, isolated, text};
use pg_quorum_tests::s3::{S3Server, SECRET};
use pg_quorum_tests::{is_full, wait_for};
use serde_json::{Value, json};

use crate::kubernetes::audit::Audit;
use crate::kubernetes::kubelet::Kubelet;

/// How long to wait for a state.
pub const TIMEOUT: Duration = Duration::from_secs(240);
pub const RELEASE: &str = "quorum";
const FORBIDDEN: u64 = 403;

pub struct Installation {
    pub plane: ControlPlane,
    pub kubelet: Arc<Kubelet>,
    pub databases: Objects,
    began: Instant,
}

/// Runs a test on a new cluster without the chart. It also fails if RBAC or Pod Security refuses a request of the operator.
pub fn on_new_cluster(test: impl FnOnce(&Installation)) {
    isolated(|| {
        let began = Instant::now();
        let plane = ControlPlane::start("kubernetes");
        let directory = plane.directory().to_owned();
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_mins(if is_full() { 180 } else { 15 }));
            eprintln!("the test hangs: see {}", directory.display());
            std::process::exit(1);
        });
        let cluster = Installation {
            kubelet: Kubelet::start(&plane),
            databases: plane
                .api
                .watch("/apis/pg-quorum.internal/v1alpha1/databases", || ()),
            plane,
            began,
        };
        let namespace = || {
            cluster
                .plane
                .api
                .get(&format!("/api/v1/namespaces/{NAMESPACE}"))
                .map(|it| it["metadata"]["uid"].clone())
        };
        let first = namespace();
        test(&cluster);
        cluster.step("done");
        // A namespace that is being deleted forbids everything.
        if namespace() == first {
            assert_eq!(cluster.forbidden_requests(), BTreeSet::new());
        }
    });
}

pub fn resource(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "pg-quorum.internal/v1alpha1", "kind": "Database", "metadata": {"name": name}, "spec": spec})
}

pub fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

impl Installation {
    /// Prints the test's progress. Other tests run beside it.
    pub fn step(&self, what: &str) {
        let thread = std::thread::current();
        let test = thread.name().unwrap_or_default();
        println!("{test:30.30} {:4} s  {what}", self.began.elapsed().as_secs());
    }

    /// Runs a command of Helm for the chart, over three zones, with these values in addition.
    pub fn try_helm(&self, command: &[&str], values: Value) -> Result<String, String> {
        // All pods share a few cores, where a short lease would cause failovers, and a disk of any size.
        let parameters = json!({"pg_quorum.lease": "5s", "pg_quorum.min_free_space": "-1"});
        let defaults = json!({
            "zones": ["az1", "az2", "az3"],
            "computes": {"postgres": [Binaries::locate().major], "parameters": parameters},
            "operator": {"replicas": 1},
            "gateway": {"drainSeconds": 2},
        });
        std::fs::write(self.plane.directory().join("values.json"), defaults.to_string())
            .expect("write the values");
        let chart = workspace_root().join("packaging/helm/pg-quorum");
        let rest = [RELEASE, &chart.to_string_lossy(), "--values=values.json,-"];
        self.plane
            .try_run("helm", &[command, &rest].concat(), &values.to_string())
    }

    /// Installs or upgrades the chart. It waits for nothing.
    pub fn try_deploy(&self, values: Value) -> Result<String, String> {
        self.try_helm(&["upgrade", "--install"], values)
    }

    pub fn deploy(&self, values: Value) {
        self.try_deploy(values)
            .unwrap_or_else(|error| panic!("helm: {error}"));
    }

    /// Installs the chart, and waits until all its pods are ready.
    pub fn install(&self, values: Value) {
        self.step("install the chart");
        let operators = values["operator"]["replicas"].as_u64().unwrap_or(1) as usize;
        self.deploy(values);
        self.wait_for_installation(operators);
    }

    pub fn wait_for_installation(&self, operators: usize) {
        for (component, count) in [("operator", operators), ("node", 6), ("gateway", 2)] {
            self.wait_for_pods(component, count);
        }
        wait_for("the Service has gateways", TIMEOUT, || {
            std::net::TcpStream::connect("pg-quorum:5432").is_ok()
        });
    }

    /// Returns the pods of `node`, `gateway`, `operator` or `compute`, ordered by name.
    pub fn pods(&self, component: &str) -> Vec<Value> {
        let is_wanted = |pod: &&Value| {
            let metadata = &pod["metadata"];
            metadata["namespace"] == NAMESPACE
                && metadata["labels"]["app.kubernetes.io/component"] == component
        };
        self.kubelet
            .pods
            .lock()
            .values()
            .filter(is_wanted)
            .cloned()
            .collect()
    }

    /// Waits until a component has exactly this many pods, and all are ready.
    pub fn wait_for_pods(&self, component: &str, count: usize) -> Vec<Value> {
        let is_ready =
            |pod: &Value| has_condition(pod, "Ready") && pod["metadata"]["deletionTimestamp"].is_null();
        let mut pods = Vec::new();
        wait_for(&format!("{count} ready pods of {component}"), TIMEOUT, || {
            pods = self.pods(component);
            pods.len() == count && pods.iter().all(is_ready)
        });
        pods
    }

    /// Deletes the pods with a name or selector, and waits until they are gone. kubectl would sometimes wait for ever for a
    /// replacement of the same name.
    pub fn delete_pods(&self, which: &str, flags: &[&str]) {
        let uids = |which: &[&str]| {
            let get = [
                "get",
                "pods",
                "--no-headers",
                "--output=custom-columns=UID:.metadata.uid",
            ];
            self.plane.kubectl(&[&get, which].concat())
        };
        let deleted = uids(&[which]);
        self.plane
            .kubectl(&[&["delete", "pods", which, "--wait=false"], flags].concat());
        wait_for(&format!("the pods {which} are gone"), TIMEOUT, || {
            let present = uids(&[]);
            !deleted.split_whitespace().any(|uid| present.contains(uid))
        });
    }

    pub fn wait_for_log(&self, component: &str, line: &str) {
        let has_line =
            |pod: &Value| std::fs::read_to_string(self.kubelet.log(pod)).is_ok_and(|log| log.contains(line));
        wait_for(line, TIMEOUT, || self.pods(component).iter().any(has_line));
    }

    pub fn try_evict(&self, pod: &str) -> Result<(), String> {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/{pod}/eviction");
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
        let outcome = self
            .plane
            .api
            .try_call(reqwest::Method::POST, &path, Some(&eviction));
        outcome.map(drop).map_err(|error| error.to_string())
    }

    /// Returns the values for an archive, after creating its Secret.
    pub fn archive_in(&self, s3: &S3Server, namespace: &str) -> Value {
        let credentials = format!("--from-file=credentials={}", s3.credentials(SECRET).display());
        self.plane
            .kubectl(&["-n", namespace, "create", "secret", "generic", "s3", &credentials]);
        json!({"url": format!("s3://backups/{namespace}"), "secret": "s3"})
    }

    /// Returns a manifest of the keys for any namespace.
    pub fn keys(&self) -> String {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/secrets/pg-quorum-keys");
        let mut keys = self.plane.api.get(&path).expect("the keys");
        keys["metadata"] = json!({"name": "pg-quorum-keys", "labels": keys["metadata"]["labels"]});
        keys.to_string()
    }

    pub fn await_operation(&self, name: &str, kind: &str) {
        self.wait_until(name, kind, |database| {
            let operation = &database["status"]["operation"];
            assert_ne!(operation["state"], "Failed", "{operation}");
            operation["kind"] == kind && operation["state"] == "Succeeded"
        });
    }

    /// Sets the number of the operator's pods, and waits for it.
    pub fn scale_operator(&self, count: usize) {
        self.plane.kubectl(&[
            "scale",
            "deployment/pg-quorum-operator",
            &format!("--replicas={count}"),
        ]);
        self.wait_for_pods("operator", count);
    }

    /// Creates or changes a `Database`, waits until the operator has applied that, and returns its URI.
    pub fn apply(&self, name: &str, spec: Value) -> String {
        self.step(&format!("apply {name}: {spec}"));
        let arguments = ["apply", "--filename=-", "--output=jsonpath={.metadata}"];
        let stored = self
            .plane
            .try_run("kubectl", &arguments, &resource(name, spec).to_string());
        let stored: Value = serde_json::from_str(&stored.expect("a valid resource")).expect("metadata");
        self.wait_until(name, "applied and ready", |database| {
            database["metadata"]["uid"] == stored["uid"]
                && database["status"]["observedGeneration"] == stored["generation"]
                && has_condition(database, "Ready")
        });
        self.secret(name, "uri")
    }

    /// Returns an entry of a database's Secret.
    pub fn secret(&self, name: &str, key: &str) -> String {
        self.plane
            .secret(&format!("{name}-app"), key)
            .expect("the database's Secret")
    }

    /// Waits until a `Database` meets the condition, and returns it.
    pub fn wait_until(&self, name: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let (key, mut found) = ((NAMESPACE.to_owned(), name.to_owned()), None);
        wait_for(&format!("{name}: {what}"), TIMEOUT, || {
            found = self.databases.lock().get(&key).cloned().filter(&condition);
            found.is_some()
        });
        found.expect("the condition holds")
    }

    /// Waits until a field of a database's status has this value.
    pub fn wait_for_status(&self, name: &str, field: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        self.wait_until(name, &format!("{field} is {value}"), |database| {
            database["status"][field] == value
        })
    }

    /// Waits until the database has a writer, and returns the name of its pod.
    pub fn writer(&self, name: &str) -> String {
        let database = self.wait_until(name, "a writer", |database| {
            database["status"]["writer"].is_string()
        });
        let (_, slot) = text(&database["status"]["writer"])
            .rsplit_once('-')
            .expect("a compute's name");
        format!("{name}-compute-{slot}")
    }

    /// Runs statements in `psql`, which has TLS. Returns the unaligned rows or the error message.
    pub fn try_psql(&self, uri: &str, statements: &str) -> Result<String, String> {
        let psql = Binaries::locate().postgres("psql");
        self.plane
            .try_run(&psql.to_string_lossy(), &["-XAtqw", "-c", statements, uri], "")
    }

    #[track_caller]
    pub fn psql(&self, uri: &str, statements: &str) -> String {
        self.try_psql(uri, statements).expect(statements)
    }

    /// Runs `quorumctl --json database` against the operator's HTTP API. `arguments` are separated by blanks.
    pub fn try_quorumctl(&self, arguments: &str) -> Result<Value, String> {
        for file in ["admin.token", "ca.pem"] {
            let content = self
                .plane
                .secret("pg-quorum-admin", file)
                .expect("the administrator's Secret");
            std::fs::write(self.plane.directory().join(file), content).expect("write a credential");
        }
        let output = self
            .plane
            .command("quorumctl")
            .args([
                "--json",
                "database",
                "--admin-token=admin.token",
                "--supervisor-ca=ca.pem",
            ])
            .arg(format!(
                "--supervisor=https://pg-quorum-operator.{NAMESPACE}.svc.cluster.local:7180"
            ))
            .args(arguments.split(' '))
            .output()
            .expect("run quorumctl");
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned());
        }
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

    #[track_caller]
    pub fn quorumctl(&self, arguments: &str) -> Value {
        self.try_quorumctl(arguments).expect(arguments)
    }

    /// Returns the volumes that have a segment on any node's disk.
    pub fn stored_volumes(&self) -> BTreeSet<String> {
        let entries = |path: PathBuf| {
            path.read_dir()
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path())
        };
        let volume = |segment: PathBuf| {
            let label: Value =
                serde_json::from_slice(&std::fs::read(segment.join("volume.json")).ok()?).ok()?;
            Some(label["volume"].as_str()?.to_owned())
        };
        let disks = entries(self.plane.directory().join("volumes"));
        disks
            .flat_map(|disk| entries(disk.join("data/segments")))
            .filter_map(volume)
            .collect()
    }

    /// Returns the kinds of requests that were only ever forbidden. An uninstallation takes all rights away.
    pub fn forbidden_requests(&self) -> BTreeSet<String> {
        let (mut forbidden, mut allowed) = (BTreeSet::new(), BTreeSet::new());
        for request in Audit::open(&self.plane) {
            let set = if request.code == FORBIDDEN {
                &mut forbidden
            } else {
                &mut allowed
            };
            set.insert(format!("{} {}", request.verb, request.object));
        }
        &forbidden - &allowed
    }
}

impl Drop for Installation {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for pod in self.pods("operator") {
                eprintln!("{}", tail(&self.kubelet.log(&pod)));
            }
            let table = self
                .plane
                .try_kubectl(&["get", "databases,pods", "--output=wide"]);
            eprintln!(
                "{}\nforbidden: {:?}",
                table.unwrap_or_else(|error| error),
                self.forbidden_requests()
            );
        }
        self.kubelet.stop();
    }
}

//! A Node in an emulated machine. A kubelet changes settings of its kernel, so it must never run on the host.
//!
//! Emulation is many times slower than the host, so the guest does as little periodic work as possible.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use deployment::{capture, tail, target_directory};
use pg_quorum_tests::emulator;
use pg_quorum_tests::kubernetes::{ControlPlane, HOST, ip};
use serde_json::{Value, json};

use crate::kubelet::{STEP_TIMEOUT, images, wait_for};

const NODE: &str = "guest";
const ROUTER: &str = "10.201.0.1";
const ADDRESS: &str = "10.201.0.2";
const POD_NETWORK: &str = "10.244.128.0/24";
const SHELL_PORT: u16 = 23;
const VOLUMES: usize = 12;
const NETWORK: &str =
    "-netdev tap,id=net,ifname=guest,script=no,downscript=no -device virtio-net-pci,netdev=net,romfile=";

pub struct Guest {
    emulator: Child,
    directory: PathBuf,
}

impl Guest {
    /// Boots the guest, imports the images, offers persistent volumes, and waits until the Node is ready.
    pub fn start(plane: &ControlPlane) -> Guest {
        create_disk(&emulator::files(), plane).unwrap();
        ip(&format!(
            "tuntap add guest mode tap
             address add {ROUTER}/24 dev guest
             link set guest up
             route add {POD_NETWORK} via {ADDRESS}"
        ));
        let console = plane.directory().join("console.log");
        let options = format!("ADDRESS={ADDRESS} ROUTER={ROUTER} init=/usr/bin/busybox -- sh /test/init.sh");
        let mut command = emulator::command(plane.directory(), &options);
        command.args(NETWORK.split_whitespace());
        let mut guest = Guest {
            emulator: command.stdout(File::create(&console).unwrap()).spawn().unwrap(),
            directory: plane.directory().to_owned(),
        };
        wait_for("the guest has booted", || {
            assert_eq!(guest.emulator.try_wait().unwrap(), None, "{}", tail(&console));
            run_script("test -S /run/containerd/containerd.sock").is_ok()
        });
        guest.run(&format!("cd /test/images; {}", images::IMPORT));
        guest.run(&format!(
            "kubelet --config /test/kubelet.yaml --kubeconfig /test/kubeconfig --hostname-override {NODE} \
             --node-ip {ADDRESS} --housekeeping-interval 1m >/var/log/kubelet.log 2>&1 &"
        ));
        for number in 0..VOLUMES {
            let name = format!("volume-{number}");
            guest.run(&format!("mkdir -p /volumes/{name}"));
            plane.add_volume(&name, NODE, &format!("/volumes/{name}"));
        }
        wait_for("the Node is ready", || {
            let node = plane.api.get(&format!("/api/v1/nodes/{NODE}"));
            node.as_ref().is_some_and(crate::kubelet::is_ready)
        });
        guest
    }

    /// Runs shell commands in the guest, and returns their output.
    pub fn run(&self, script: &str) -> String {
        run_script(script).unwrap_or_else(|error| panic!("{script}: {error:#}"))
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        if std::thread::panicking() {
            if let Ok(logs) = run_script("find /var/log -type f -exec tail -n 300 {} +") {
                let _best_effort = fs::write(self.directory.join("guest.log"), logs);
            }
            if std::env::var_os("PG_QUORUM_TEST_KEEP_GUEST").is_some() {
                let enter = pg_quorum_tests::kubernetes::enter_command();
                eprintln!("the guest keeps running; for a shell: {enter} nc {ADDRESS} {SHELL_PORT}");
                let _any_status = self.emulator.wait();
            }
        }
        let _already_gone = self.emulator.kill().and_then(|()| self.emulator.wait());
        let _best_effort = fs::remove_file(self.directory.join(emulator::DISK));
    }
}

fn run_script(script: &str) -> anyhow::Result<String> {
    let mut shell = TcpStream::connect((ADDRESS, SHELL_PORT))?;
    shell.set_read_timeout(Some(STEP_TIMEOUT))?;
    shell.write_all(format!("(set -e; {script}\n) </dev/null 2>&1; echo status $?; exit\n").as_bytes())?;
    let mut output = Vec::new();
    shell.read_to_end(&mut output)?;
    let output = String::from_utf8_lossy(&output);
    match output.strip_suffix("status 0\n") {
        Some(output) => Ok(output.to_owned()),
        None => anyhow::bail!("{output}"),
    }
}

fn create_disk(files: &Path, plane: &ControlPlane) -> anyhow::Result<()> {
    let draft = tempfile::tempdir_in(files)?;
    let root = draft.path().join("root");
    capture(Command::new("cp").arg("-al").arg(files.join("root")).arg(&root))?;
    fs::copy(
        target_directory().join("kubernetes/bin/kubelet"),
        root.join("usr/bin/kubelet"),
    )?;
    let test = root.join("test");
    fs::create_dir(&test)?;
    images::unpack(&test.join("images"))?;
    for name in ["kubeconfig", "ca.crt"] {
        fs::copy(plane.directory().join(name), test.join(name))?;
    }
    let addresses = json!({"type": "host-local", "subnet": POD_NETWORK, "routes": [{"dst": "0.0.0.0/0"}]});
    let network =
        json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]});
    fs::write(test.join("pods.conflist"), network.to_string())?;
    fs::write(test.join("kubelet.yaml"), kubelet_configuration().to_string())?;
    fs::write(test.join("containerd.toml"), include_str!("containerd.toml"))?;
    fs::write(test.join("init.sh"), include_str!("init.sh"))?;
    emulator::create_disk(&root, plane.directory())
}

fn kubelet_configuration() -> Value {
    json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": true}, "webhook": {"enabled": false}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [HOST],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "makeIPTablesUtilChains": false,
        "evictionHard": {},
        "containerLogMonitorInterval": "1h",
        "nodeLeaseDurationSeconds": 600,
        "nodeStatusUpdateFrequency": "1m",
        "runtimeRequestTimeout": "15m",
        "syncFrequency": "5m",
        "volumeStatsAggPeriod": "1h",
    })
}

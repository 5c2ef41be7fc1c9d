//! Registers the Nodes, and gives each pod that is scheduled to one of them a thread.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use deployment::{Signal, kill};
use parking_lot::Mutex;
use pg_quorum_tests::kubernetes::{Api, ControlPlane, HOST, Objects, text};
use reqwest::Method;
use serde_json::{Value, json};

use super::{image, logs, pod};

const ZONES: [&str; 3] = ["az1", "az2", "az3"];
/// A volume is not used again after its claim was deleted.
const VOLUMES_PER_NODE: usize = 20;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);

/// A step in the life of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transition {
    Ready,
    /// Its container was told to stop, or has exited.
    Terminating,
}

pub struct Kubelet {
    pub pods: Objects,
    /// The names of pods with their transitions, in order.
    pub history: Mutex<Vec<(String, Transition)>>,
    /// Whether each Node is alive. The pods of a dead one are killed, answer nobody and report nothing.
    pub machines: Mutex<BTreeMap<String, bool>>,
    pub(super) api: Api,
    pub(super) directory: PathBuf,
    pub(super) secrets: Objects,
    pub(super) config_maps: Objects,
    /// Counts the changes of pods, Secrets and ConfigMaps.
    pub(super) revision: Arc<AtomicU64>,
    /// The first process of each running container, by the pod's name.
    pub(super) processes: Mutex<BTreeMap<String, u32>>,
    pub(super) is_stopping: AtomicBool,
    threads: Mutex<Vec<std::thread::JoinHandle<()>>>,
}

impl Kubelet {
    pub fn start(plane: &ControlPlane) -> Arc<Kubelet> {
        let (sender, changes) = mpsc::sync_channel(1);
        let revision = Arc::new(AtomicU64::new(0));
        let counter = revision.clone();
        let changed = move || {
            counter.fetch_add(1, Ordering::SeqCst);
            let _already_pending = sender.try_send(());
        };
        let kubelet = Arc::new(Kubelet {
            pods: plane.api.watch("/api/v1/pods", changed.clone()),
            secrets: plane.api.watch("/api/v1/secrets", changed.clone()),
            config_maps: plane.api.watch("/api/v1/configmaps", changed),
            api: plane.api.clone(),
            directory: plane.directory().to_owned(),
            revision,
            history: Mutex::default(),
            machines: Mutex::default(),
            processes: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            threads: Mutex::default(),
        });
        image::prepare().expect("prepare the images");
        logs::serve(kubelet.clone()).expect("serve logs");
        kubelet.add_machines(plane, "");
        let beating = kubelet.clone();
        std::thread::spawn(move || beating.send_heartbeats());
        let dispatcher = kubelet.clone();
        std::thread::spawn(move || {
            let mut known = BTreeSet::new();
            changes
                .iter()
                .for_each(|()| dispatcher.start_new_pods(&mut known));
        });
        kubelet
    }

    /// Adds a Node to each zone.
    pub fn add_machines(&self, plane: &ControlPlane, suffix: &str) {
        for zone in ZONES {
            let name = format!("machine-{zone}{suffix}");
            register(plane, &name, zone);
            self.machines.lock().insert(name, true);
        }
    }

    fn send_heartbeats(&self) {
        while !self.is_stopping.load(Ordering::SeqCst) {
            let machines = self.machines.lock().clone();
            for (name, _) in machines.into_iter().filter(|(_, is_alive)| *is_alive) {
                let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": pod::now()});
                let (path, patch) = (
                    format!("/api/v1/nodes/{name}/status"),
                    json!({"status": {"conditions": [ready]}}),
                );
                let _may_be_down = self.api.try_call(Method::PATCH, &path, Some(&patch));
            }
            std::thread::sleep(HEARTBEAT_INTERVAL);
        }
    }

    fn start_new_pods(self: &Arc<Self>, known: &mut BTreeSet<String>) {
        for pod in self.pods.lock().values() {
            if pod["spec"]["nodeName"].is_string() && known.insert(text(&pod["metadata"]["uid"]).to_owned()) {
                let (kubelet, pod, number) = (self.clone(), pod.clone(), known.len());
                self.threads
                    .lock()
                    .push(std::thread::spawn(move || pod::run(&kubelet, pod, number)));
            }
        }
    }

    /// Returns the output of all of a pod's containers. The file outlives the pod.
    pub fn log(&self, pod: &Value) -> PathBuf {
        let [name, uid] = ["name", "uid"].map(|field| text(&pod["metadata"][field]));
        self.directory.join(format!("logs/{name}.{uid}.log"))
    }

    /// Returns the first process of a pod's container, if that runs.
    pub fn process(&self, pod: &str) -> Option<u32> {
        self.processes.lock().get(pod).copied()
    }

    /// Kills all processes of a pod's container, and returns the first one. The restart policy applies.
    pub fn kill(&self, pod: &str) -> Option<u32> {
        self.process(pod).inspect(|pid| kill(*pid, Signal::KILL))
    }

    /// Kills all pods.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            assert!(
                thread.join().is_ok() || std::thread::panicking(),
                "a pod's thread has panicked"
            );
        }
    }
}

fn register(plane: &ControlPlane, name: &str, zone: &str) {
    let node = json!({
        "metadata": {
            "name": name,
            "labels": {"kubernetes.io/hostname": name, "kubernetes.io/arch": "amd64", "topology.kubernetes.io/zone": zone},
        },
        "status": {
            "capacity": {"cpu": "32", "memory": "128Gi", "ephemeral-storage": "1Ti", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": HOST}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": logs::PORT}},
        },
    });
    plane.api.create("/api/v1/nodes", &node);
    for number in 0..VOLUMES_PER_NODE {
        let volume = format!("{name}-{number}");
        let path = plane.directory().join("volumes").join(&volume);
        plane.add_volume(&volume, name, &path.to_string_lossy());
    }
}

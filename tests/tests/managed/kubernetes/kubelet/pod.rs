//! The life of one pod: network, containers, restarts, status and deletion.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use deployment::{Signal, kill, tail};
use pg_quorum_tests::kubernetes::{HOST, has_condition, ip, list, run_with_input, text};
use reqwest::Method;
use serde_json::{Value, json};

use super::container::Container;
use super::probes::{Probe, seconds};
use super::volumes::Volume;
use super::{Kubelet, Transition};

const TICK: Duration = Duration::from_millis(100);
/// How long to wait before restarting a container that has exited by itself. A kubelet waits for up to five minutes.
const RESTART_DELAY: Duration = Duration::from_secs(3);
/// The exit code after SIGKILL.
const KILLED: i32 = 137;

pub struct Pod<'a> {
    pub kubelet: &'a Kubelet,
    /// The newest version that the API server has sent.
    pub object: Value,
    pub namespace: String,
    pub name: String,
    /// No other pod ever has it.
    pub address: String,
    /// The name of its network namespace, and of the link to it.
    pub network: String,
    pub directory: PathBuf,
    pub volumes: BTreeMap<String, Volume>,
    pub token: Value,
    /// The first process of the running container.
    process: Option<u32>,
    revision: u64,
    /// Whether the object no longer exists, or the test ends.
    is_gone: bool,
    status: Value,
    reported_status: Value,
}

/// Runs a pod until it is deleted. `number` is unique.
pub fn run(kubelet: &Kubelet, object: Value, number: usize) {
    let [namespace, name] = ["namespace", "name"].map(|field| text(&object["metadata"][field]).to_owned());
    let address = format!("10.244.{}.{}", number / 250, number % 250 + 1);
    let spec = object["spec"].clone();
    let [main] = list(&spec["containers"]) else {
        panic!("{name}: expected one container");
    };
    let mut pod = Pod {
        status: json!({
            "hostIP": HOST,
            "podIP": address,
            "podIPs": [{"ip": address}],
            "startTime": now(),
            "conditions": [{}, {}],
            "containerStatuses": [{"name": main["name"], "image": main["image"], "restartCount": 0}],
        }),
        reported_status: Value::Null,
        network: format!("pod{number}"),
        directory: kubelet.directory.join(format!("pods/{name}.{number}")),
        volumes: BTreeMap::new(),
        token: Value::Null,
        process: None,
        revision: 0,
        is_gone: kubelet.is_stopping.load(Ordering::SeqCst),
        kubelet,
        object,
        namespace,
        name,
        address,
    };
    if pod.is_gone {
        return;
    }
    fs::create_dir_all(&pod.directory).expect("create the pod's directory");
    pod.connect();
    pod.await_machine();
    pod.set_ready(false);
    let has_succeeded = list(&spec["initContainers"])
        .iter()
        .all(|init| pod.run_to_end(init, false))
        && pod.run_to_end(main, true);
    pod.status["phase"] = if has_succeeded { "Succeeded" } else { "Failed" }.into();
    pod.tick();
    ip(&format!("link delete {0}\nnetns delete {0}", pod.network));
    pod.await_deletion();
}

pub fn now() -> String {
    format!("{:.0}", jiff::Timestamp::now())
}

impl Pod<'_> {
    pub fn termination_log(&self) -> PathBuf {
        self.directory.join("termination-log")
    }

    fn path(&self) -> String {
        format!("/api/v1/namespaces/{}/pods/{}", self.namespace, self.name)
    }

    fn is_deleted(&self) -> bool {
        self.is_gone || self.object["metadata"]["deletionTimestamp"].is_string()
    }

    fn connect(&self) {
        let Pod { network, address, .. } = self;
        ip(&format!(
            "netns add {network}
             link add {network} type veth peer name eth0 netns {network}
             address add {HOST} peer {address} dev {network}
             link set {network} up"
        ));
        let inside = format!(
            "link set lo up
             address add {address} peer {HOST} dev eth0
             link set eth0 up
             route add default via {HOST}"
        );
        run_with_input(
            Command::new("ip").args(["-netns", network, "-batch", "-"]),
            &inside,
        )
        .expect(&inside);
    }

    fn await_machine(&self) {
        let (kubelet, machine) = (self.kubelet, text(&self.object["spec"]["nodeName"]));
        let is_dead = || !kubelet.machines.lock()[machine] && !kubelet.is_stopping.load(Ordering::SeqCst);
        if is_dead() {
            let nft = |script: &str| {
                let words = ["netns", "exec", &self.network, "nft", "--file", "-"];
                run_with_input(Command::new("ip").args(words), script).expect(script)
            };
            // Packets vanish, so that no peer learns of the end.
            let chains = ["input", "output"]
                .map(|hook| format!("chain {hook} {{ type filter hook {hook} priority 0; policy drop; }}\n"));
            nft(&format!("table ip dead {{\n{}}}\n", chains.concat()));
            self.process.inspect(|pid| kill(*pid, Signal::KILL));
            while is_dead() {
                std::thread::sleep(TICK);
            }
            nft("delete table ip dead\n");
        }
    }

    /// Reports a changed status, waits a moment, and takes over changes of the pod and its volumes.
    fn tick(&mut self) {
        self.await_machine();
        // The controller of Nodes has changed this during an outage.
        if self.reported_status["conditions"][1]["status"] == "True" && !has_condition(&self.object, "Ready")
        {
            self.reported_status = Value::Null;
        }
        // The API server permits a resize only if the status has resources.
        self.container_status()["resources"] = self.object["spec"]["containers"][0]["resources"].clone();
        if self.status != self.reported_status {
            let patch = json!({"metadata": {"uid": self.object["metadata"]["uid"]}, "status": self.status});
            if self
                .kubelet
                .api
                .try_call(Method::PATCH, &format!("{}/status", self.path()), Some(&patch))
                .is_ok()
            {
                self.reported_status = self.status.clone();
            }
        }
        std::thread::sleep(TICK);
        self.is_gone |= self.kubelet.is_stopping.load(Ordering::SeqCst);
        let revision = self.kubelet.revision.load(Ordering::SeqCst);
        if std::mem::replace(&mut self.revision, revision) != revision {
            match self
                .kubelet
                .pods
                .lock()
                .get(&(self.namespace.clone(), self.name.clone()))
            {
                Some(newest) if newest["metadata"]["uid"] == self.object["metadata"]["uid"] => {
                    self.object = newest.clone()
                }
                _ => self.is_gone = true,
            }
            let _old_content_stays = self.sync_volumes();
        }
    }

    fn container_status(&mut self) -> &mut Value {
        &mut self.status["containerStatuses"][0]
    }

    fn set_ready(&mut self, is_container_ready: bool) {
        let is_open = |gate| has_condition(&self.object, text(gate));
        let gates = list(&self.object["spec"]["readinessGates"]);
        let is_ready = is_container_ready && gates.iter().all(|gate| is_open(&gate["conditionType"]));
        self.container_status()["ready"] = is_container_ready.into();
        for (index, kind, holds) in [(0, "ContainersReady", is_container_ready), (1, "Ready", is_ready)] {
            let status = if holds { "True" } else { "False" };
            if self.status["conditions"][index]["status"] != status {
                self.status["conditions"][index] =
                    json!({"type": kind, "status": status, "lastTransitionTime": now()});
                if holds && kind == "Ready" {
                    self.record(Transition::Ready);
                }
            }
        }
    }

    fn record(&self, transition: Transition) {
        self.kubelet.history.lock().push((self.name.clone(), transition));
    }

    /// Runs a container as often as the restart policy demands. Returns whether it has succeeded.
    fn run_to_end(&mut self, spec: &Value, is_main: bool) -> bool {
        let mut restarts = 0;
        while let Some(container) = self.start(spec) {
            if is_main {
                self.status["phase"] = "Running".into();
                self.container_status()["restartCount"] = restarts.into();
                self.container_status()["state"] = json!({"running": {"startedAt": now()}});
            }
            let code = self.supervise(container, spec, is_main);
            self.set_ready(false);
            let policy = text(&self.object["spec"]["restartPolicy"]);
            if code == 0 && !is_main {
                return true;
            }
            if self.is_deleted() || policy == "Never" || policy == "OnFailure" && code == 0 {
                self.container_status()["state"] = self.terminated(spec, code);
                return code == 0;
            }
            self.container_status()["lastState"] = self.terminated(spec, code);
            self.container_status()["state"] = json!({"waiting": {"reason": "CrashLoopBackOff"}});
            let ended = Instant::now();
            while code != KILLED && ended.elapsed() < RESTART_DELAY && !self.is_deleted() {
                self.tick();
            }
            restarts += 1;
        }
        false
    }

    /// Waits until the container has all that it needs, and starts it. Returns `None` if the pod is deleted first.
    fn start(&mut self, spec: &Value) -> Option<Container> {
        while !self.is_deleted() {
            match self.sync_volumes().and_then(|()| Container::start(self, spec)) {
                Ok(container) => return Some(container),
                Err(error) => {
                    let waiting = json!({"reason": "ContainerCreating", "message": format!("{error:#}")});
                    self.container_status()["state"] = json!({"waiting": waiting});
                }
            }
            self.tick();
        }
        None
    }

    /// Probes the container until it has ended, and returns its exit code.
    fn supervise(&mut self, mut container: Container, spec: &Value, is_main: bool) -> i32 {
        self.kubelet
            .processes
            .lock()
            .extend(container.pid.map(|pid| (self.name.clone(), pid)));
        self.process = container.pid;
        let [mut startup, mut readiness, mut liveness] =
            ["startupProbe", "readinessProbe", "livenessProbe"].map(|field| Probe::new(spec, field));
        let mut has_started = None;
        let code = loop {
            self.tick();
            if let Some(code) = container.exit_code() {
                self.record(Transition::Terminating);
                break code;
            }
            has_started = has_started.or_else(|| startup.poll(self, &container));
            if self.is_deleted() || has_started == Some(false) {
                break self.terminate(&mut container, spec);
            }
            if has_started.is_some() && is_main {
                self.set_ready(readiness.poll(self, &container) == Some(true));
                if liveness.poll(self, &container) == Some(false) {
                    break self.terminate(&mut container, spec);
                }
            }
        };
        self.kubelet
            .processes
            .lock()
            .retain(|_, pid| Some(*pid) != container.pid);
        self.process = None;
        code
    }

    /// Sends SIGTERM, and SIGKILL after the grace period. Returns the exit code.
    fn terminate(&mut self, container: &mut Container, spec: &Value) -> i32 {
        self.record(Transition::Terminating);
        let began = Instant::now();
        let mut delay = Some(seconds(&spec["lifecycle"]["preStop"]["sleep"]["seconds"]));
        loop {
            let given = self.object["metadata"].get("deletionGracePeriodSeconds");
            let grace = seconds(given.unwrap_or(&self.object["spec"]["terminationGracePeriodSeconds"]));
            if self.is_gone || began.elapsed() >= grace {
                container.signal(Signal::KILL);
            } else if delay.take_if(|delay| began.elapsed() >= *delay).is_some() {
                container.signal(Signal::TERM);
            }
            self.tick();
            if let Some(code) = container.exit_code() {
                return code;
            }
        }
    }

    fn terminated(&self, spec: &Value, code: i32) -> Value {
        let mut message = fs::read_to_string(self.termination_log()).unwrap_or_default();
        if message.is_empty() && code != 0 && spec["terminationMessagePolicy"] == "FallbackToLogsOnError" {
            message = tail(&self.kubelet.log(&self.object));
        }
        let reason = if code == 0 { "Completed" } else { "Error" };
        json!({"terminated": {"exitCode": code, "reason": reason, "message": message, "finishedAt": now()}})
    }

    fn await_deletion(&mut self) {
        let options =
            json!({"gracePeriodSeconds": 0, "preconditions": {"uid": self.object["metadata"]["uid"]}});
        while !self.is_gone {
            if self.is_deleted()
                && self
                    .kubelet
                    .api
                    .try_call(Method::DELETE, &self.path(), Some(&options))
                    .is_ok()
            {
                break;
            }
            self.tick();
        }
        if !self.kubelet.is_stopping.load(Ordering::SeqCst) {
            fs::remove_dir_all(&self.directory).expect("remove the pod's directory");
        }
    }
}

//! An administrator's steps with helm and kubectl. Each waits until it has taken effect.

use deployment::{Binaries, workspace_root};
use pg_quorum_tests::kubernetes::{ControlPlane, NAMESPACE, list, text};
use serde_json::{Value, json};

use crate::kubelet::guest::Guest;
use crate::kubelet::images::{NEXT_VERSION, VERSION};
use crate::kubelet::{is_ready, wait_for};

/// Six storage nodes, a gateway and the operator.
const CHART_PODS: usize = 8;
const COMPUTES: usize = 2;

pub struct Release<'a> {
    plane: &'a ControlPlane,
    guest: &'a Guest,
}

impl<'a> Release<'a> {
    pub fn install(plane: &'a ControlPlane, guest: &'a Guest) -> Release<'a> {
        let release = Release { plane, guest };
        release.helm("install", VERSION);
        wait_for("the chart's pods are ready", || {
            release.ready_pods(VERSION) == CHART_PODS
        });
        release
    }

    /// Creates a database with a replica, and returns its URI.
    pub fn create_database(&self) -> String {
        self.plane.apply(&json!({
            "apiVersion": "pg-quorum.internal/v1alpha1",
            "kind": "Database",
            "metadata": {"name": "shop"},
            "spec": {"cpu": {"min": "100m", "max": "1"}, "replicas": {"min": 1, "max": 1}, "sleepAfter": "never"},
        }));
        let uri = || self.plane.secret("shop-app", "uri");
        wait_for("the database has a URI", || uri().is_some());
        uri().unwrap()
    }

    pub fn delete_writer(&self) {
        let mut writer = String::new();
        wait_for("the database has a writer and a replica", || {
            let status = self.database_status();
            writer = text(&status["writer"]).replace("shop-", "shop-compute-");
            !writer.is_empty() && status["replicas"] == 1
        });
        self.delete_pod(&writer);
    }

    /// Deletes a storage node's claim, pod and files.
    pub fn lose_volume(&self) {
        let pod = "pg-quorum-node-b-0";
        let claim = format!("data-{pod}");
        let volume =
            || text(&self.get(&format!("persistentvolumeclaims/{claim}"))["spec"]["volumeName"]).to_owned();
        let lost = volume();
        self.plane.kubectl(&["delete", "pvc", &claim, "--wait=false"]);
        self.delete_pod(pod);
        self.plane.kubectl(&["delete", "pv", &lost, "--wait=false"]);
        self.guest.run(&format!("rm -r /volumes/{lost}"));
        // A node's pod is ready only when its segments vote.
        wait_for("the node votes again", || {
            is_ready(&self.get(&format!("pods/{pod}")))
        });
        assert_ne!(volume(), lost);
        let files = self.guest.run(&format!(
            "find /volumes/{} -name volume.json | xargs -r grep -H .",
            volume()
        ));
        let status = self.database_status();
        assert!(files.contains(status["volume"].as_str().unwrap()), "{files}");
    }

    /// Upgrades to another tag of the same images, and calls `on_progress` whenever more pods have been replaced.
    pub fn upgrade(&self, mut on_progress: impl FnMut()) {
        self.helm("upgrade", NEXT_VERSION);
        for count in 1..=CHART_PODS + COMPUTES {
            wait_for(&format!("{count} pods are upgraded"), || {
                self.ready_pods(NEXT_VERSION) >= count
            });
            on_progress();
        }
        wait_for("no old pod is left", || self.pods(VERSION).is_empty());
    }

    fn helm(&self, action: &str, tag: &str) {
        let root = workspace_root();
        let chart = format!("{}/packaging/helm/pg-quorum", root.display());
        self.plane.helm(&[
            action,
            "pg-quorum",
            &chart,
            &format!("--values={chart}/values-trial.yaml"),
            &format!(
                "--values={}/tests/tests/managed/kubelet/values.yaml",
                root.display()
            ),
            &format!(
                "--set=image.tag={tag},computes.postgres={{{}}}",
                Binaries::locate().major
            ),
        ]);
    }

    fn delete_pod(&self, name: &str) {
        let uid = || self.get(&format!("pods/{name}"))["metadata"]["uid"].clone();
        let old = uid();
        self.plane.kubectl(&["delete", "pod", name, "--wait=false"]);
        wait_for(&format!("{name} is deleted"), || uid() != old);
    }

    fn pods(&self, tag: &str) -> Vec<Value> {
        let mut pods = list(&self.get("pods")["items"]).to_vec();
        pods.retain(|pod| text(&pod["spec"]["containers"][0]["image"]).ends_with(tag));
        pods
    }

    fn ready_pods(&self, tag: &str) -> usize {
        self.pods(tag).into_iter().filter(is_ready).count()
    }

    fn database_status(&self) -> Value {
        let path = format!("/apis/pg-quorum.internal/v1alpha1/namespaces/{NAMESPACE}/databases/shop");
        self.plane.api.get(&path).unwrap_or_default()["status"].clone()
    }

    /// Returns null if the object does not exist.
    fn get(&self, path: &str) -> Value {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/{path}");
        self.plane.api.get(&path).unwrap_or_default()
    }
}

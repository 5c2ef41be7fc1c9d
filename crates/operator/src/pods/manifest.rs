//! The description of a new pod: defaults, then the chart's template, and then the parts that no template may change.

use std::collections::BTreeMap;

use agent::messages::{Setup, Spec, StartAs};
use agent::pod::launch::{
    ADDRESS_VARIABLE, AGENT_PORT, LAUNCH_VARIABLE, Launch, POSTGRES_PORT, SECRET_DIRECTORY, UID_VARIABLE,
};
use anyhow::{Context, Result};
use k8s_openapi::DeepMerge;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use kube::ResourceExt;
use ring::digest::{SHA256, digest};
use serde_json::{Value, from_value, json};
use supervisor::decide::Slot;
use types::VolumeId;

use super::Options;
use super::sizing::Resources;

pub const CONTAINER: &str = "postgres";
pub const SELECTOR: &str = "app.kubernetes.io/name=pg-quorum,app.kubernetes.io/component=compute";
const DATABASE_LABEL: &str = "pg-quorum.internal/database";
pub const VOLUME_LABEL: &str = "pg-quorum.internal/volume";
const SLOT_LABEL: &str = "pg-quorum.internal/slot";
/// Digests of a pod's inputs. The pod itself cannot be compared, because admission controllers change it.
const REVISION_ANNOTATION: &str = "pg-quorum.internal/revision";
const SIZE_ANNOTATION: &str = "pg-quorum.internal/size";
const HOME: &str = "/var/lib/pg-quorum";
const USER: u32 = 999;
/// What a compute needs beside its cache.
const WAL_BYTES: u64 = 1 << 30;
/// For the start of a successor, a handover and a shutdown.
const GRACE_PERIOD_S: u32 = 90;

pub fn secret_name(volume: VolumeId) -> String {
    format!("pg-quorum-compute-{volume}")
}

/// Returns the compute that a pod is labelled as.
pub fn identity(pod: &Pod) -> Option<(VolumeId, Slot)> {
    let labels = pod.labels();
    Some((
        VolumeId(labels.get(VOLUME_LABEL)?.parse().ok()?),
        labels.get(SLOT_LABEL)?.parse().ok()?,
    ))
}

fn fingerprint(inputs: &Value) -> String {
    hex::encode(&digest(&SHA256, inputs.to_string().as_bytes()).as_ref()[..8])
}

fn size(spec: &Spec) -> String {
    fingerprint(&json!([spec.policy.cpu, spec.policy.memory_bytes]))
}

pub struct Manifests {
    pub options: Options,
    template: PodTemplateSpec,
    /// The fingerprint of the inputs that all pods share.
    shared: String,
}

impl Manifests {
    pub fn new(options: Options) -> Result<Manifests> {
        let template = match &options.compute_template {
            Some(path) => {
                let read = || anyhow::Ok(serde_json::from_str(&input::read_text(path)?)?);
                read().with_context(|| format!("cannot use the pod template in {}", path.display()))?
            }
            None => PodTemplateSpec::default(),
        };
        Ok(Manifests {
            shared: fingerprint(&json!([
                template,
                options.compute_parameter,
                options.compute_cpu_limit,
                options.compute_any_user
            ])),
            options,
            template,
        })
    }

    fn image<'a>(&'a self, spec: &'a Spec) -> Option<&'a String> {
        let of_major = self
            .options
            .compute_image
            .iter()
            .find(|(major, _)| *major == spec.postgres);
        spec.image.as_ref().or(of_major.map(|(_, image)| image))
    }

    fn revision(&self, spec: &Spec) -> String {
        fingerprint(&json!([self.shared, self.image(spec)]))
    }

    /// Whether a new pod would differ in something that this one cannot change. Only a running pod is resized.
    pub fn is_outdated(&self, pod: &Pod, spec: &Spec, has_started: bool) -> bool {
        let differs = |name, value| pod.annotations().get(name) != Some(&value);
        let is_resizable = has_started && !self.options.compute_resize_interval.0.is_zero();
        differs(REVISION_ANNOTATION, self.revision(spec))
            || (!is_resizable && differs(SIZE_ANNOTATION, size(spec)))
    }

    /// Returns a pod that avoids the `silent_machines` if it can. The scheduler needs most of a minute to notice a dead one.
    pub fn pod(&self, slot: Slot, setup: &Setup, role: StartAs, silent_machines: &[String]) -> Result<Pod> {
        let (spec, mut merged) = (&setup.spec, self.defaults(setup)?);
        merged.merge_from(self.template.clone());
        merged.merge_from(from_value(self.essentials(slot, spec, role)?)?);
        let mut pod = merged.spec.unwrap_or_default();
        let position = (slot / api::REGION_SLOTS).checked_sub(1);
        if let Some(zone) = position.and_then(|index| self.options.zone.get(index as usize)) {
            let selector = pod.node_selector.get_or_insert_default();
            selector.insert(self.options.zone_label.clone(), zone.clone());
        }
        for machine in silent_machines {
            let elsewhere = json!({ "key": "metadata.name", "operator": "NotIn", "values": [machine] });
            let affinity = pod
                .affinity
                .get_or_insert_default()
                .node_affinity
                .get_or_insert_default();
            affinity
                .preferred_during_scheduling_ignored_during_execution
                .get_or_insert_default()
                .push(from_value(
                    json!({ "weight": 100, "preference": { "matchFields": [elsewhere] } }),
                )?);
        }
        Ok(Pod {
            metadata: merged.metadata.unwrap_or_default(),
            spec: Some(pod),
            status: None,
        })
    }

    /// A volume of the template replaces that of the same name, because it may be of another type.
    fn defaults(&self, setup: &Setup) -> Result<PodTemplateSpec> {
        let mut pod = defaults(setup.spec.volume);
        let own = || self.template.spec.iter().flat_map(|spec| &spec.volumes).flatten();
        let volumes = pod["spec"]["volumes"].as_array_mut().expect("a list");
        volumes.retain(|volume| own().all(|other| volume["name"] != other.name));
        if own().all(|volume| volume.name != "home" || volume.empty_dir.is_some()) {
            let limit = self
                .options
                .compute_parameter
                .iter()
                .rfind(|(name, _)| name == "pg_quorum.cache_size");
            let limit = limit
                .and_then(|(_, value)| value.parse::<input::Size>().ok())
                .filter(|size| size.0 > 0);
            let megabytes = (setup.size_bytes.min(limit.map_or(u64::MAX, |size| size.0)) + WAL_BYTES) >> 20;
            pod["spec"]["containers"][0]["resources"]["requests"]["ephemeral-storage"] =
                format!("{megabytes}Mi").into();
        }
        for field in ["runAsUser", "runAsGroup", "fsGroup"] {
            pod["spec"]["securityContext"][field] = (!self.options.compute_any_user).then_some(USER).into();
        }
        Ok(from_value(pod)?)
    }

    fn essentials(&self, slot: Slot, spec: &Spec, role: StartAs) -> Result<Value> {
        let image = self
            .image(spec)
            .with_context(|| format!("there is no image for PostgreSQL {}", spec.postgres))?;
        let database = match spec.name.rsplit_once('-') {
            Some((name, _)) if !name.contains('_') => name.to_owned(),
            // A database from outside Kubernetes may have a name that no pod can have.
            _ => spec.volume.to_string(),
        };
        let launch = serde_json::to_string(&Launch {
            name: spec.name.clone(),
            role,
            failover_priority: spec.failover_priority,
            parameters: BTreeMap::from_iter(self.options.compute_parameter.clone()),
        })?;
        let field = |name, path| json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } });
        let container = json!({
            "name": CONTAINER,
            "image": image,
            "command": ["/usr/bin/tini", "--", "/usr/bin/quorum-agent", "pod", HOME],
            "env": [
                // The kubelet would expand $(NAME).
                { "name": LAUNCH_VARIABLE, "value": launch.replace('$', r"\u0024") },
                field(ADDRESS_VARIABLE, "status.podIP"),
                field(UID_VARIABLE, "metadata.uid"),
            ],
            "resources": Resources::initial(&spec.policy, self.options.compute_cpu_limit).to_json(),
        });
        Ok(json!({
            "metadata": {
                "name": format!("{database}-compute-{slot}"),
                "labels": {
                    "app.kubernetes.io/name": "pg-quorum",
                    "app.kubernetes.io/component": "compute",
                    DATABASE_LABEL: database,
                    VOLUME_LABEL: spec.volume.to_string(),
                    SLOT_LABEL: slot.to_string(),
                },
                "annotations": { REVISION_ANNOTATION: self.revision(spec), SIZE_ANNOTATION: size(spec) },
            },
            // A second start in the first role would be wrong after a failover.
            "spec": { "restartPolicy": "Never", "containers": [container] },
        }))
    }
}

/// There are no probes: no Service selects computes, and only the supervisor can tell a hung server from one without a quorum.
fn defaults(volume: VolumeId) -> Value {
    let spread = ["topology.kubernetes.io/zone", "kubernetes.io/hostname"].map(|key| {
        let siblings = json!({ "matchLabels": { VOLUME_LABEL: volume.to_string() } });
        json!({ "weight": 100, "podAffinityTerm": { "topologyKey": key, "labelSelector": siblings } })
    });
    let container = json!({
        "name": CONTAINER,
        "ports": [
            { "name": "postgres", "containerPort": POSTGRES_PORT },
            { "name": "agent", "containerPort": AGENT_PORT },
        ],
        "env": [{ "name": "HOME", "value": HOME }],
        "volumeMounts": [
            { "name": "home", "mountPath": HOME },
            { "name": "shm", "mountPath": "/dev/shm" },
            { "name": "tmp", "mountPath": "/tmp" },
            { "name": "credentials", "mountPath": SECRET_DIRECTORY, "readOnly": true },
        ],
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": { "drop": ["ALL"] },
        },
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    json!({ "spec": {
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": GRACE_PERIOD_S,
        "securityContext": {
            "runAsNonRoot": true,
            "seccompProfile": { "type": "RuntimeDefault" },
        },
        // Unlike a spread constraint, this also works on machines without a zone.
        "affinity": { "podAntiAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": spread } },
        "containers": [container],
        "volumes": [
            { "name": "home", "emptyDir": {} },
            { "name": "shm", "emptyDir": { "medium": "Memory" } },
            { "name": "tmp", "emptyDir": {} },
            { "name": "credentials", "secret": { "secretName": secret_name(volume), "defaultMode": 0o440 } },
        ],
    }})
}

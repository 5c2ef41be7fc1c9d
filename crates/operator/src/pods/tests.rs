//! The parts of the driver that need no API server.

use std::io::Write;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

use agent::messages::{Credentials, Phase, Report, Setup, Spec, StartAs};
use agent::pod::launch::{AGENT_PORT, AUTHORITY_FILE, Launch, PAIR_FILE};
use agent::pod::wire::{Envelope, receive, send};
use agent::protocol::{Reply, Request};
use api::{KeyPair, Policy};
use clap::{Args, Command, FromArgMatches};
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::watcher::Event;
use serde_json::{Value, from_value, json};
use tls::{Tls, TlsFiles};
use types::{PgMajor, VolumeId};

use super::Options;
use super::agents::Agents;
use super::compute::{ASSIGNMENT_TIMEOUT, Compute, MAX_SILENCE};
use super::inventory::Inventory;
use super::manifest::Manifests;
use super::sizing::{Consumption, Resources};
use super::turns::{MAX_TURNS, TURN_TIMEOUT, Turns};

const VOLUME: VolumeId = VolumeId(uuid::Uuid::from_u128(7));

fn spec() -> Spec {
    let secret = || "TOP-SECRET".to_owned();
    Spec {
        volume: VOLUME,
        name: "shop-1".to_owned(),
        postgres: PgMajor::V17,
        image: None,
        may_initialize: false,
        superuser: "postgres".to_owned(),
        failover_priority: 1,
        policy: Policy::default(),
        credentials: Credentials {
            nodes: Vec::new(),
            node_credentials: None,
            token: Some(secret()),
            server: KeyPair {
                certificate: String::new(),
                key: secret(),
            },
            gateway_key: secret(),
            replication_password: secret(),
        },
    }
}

fn manifests(flags: &[&str]) -> anyhow::Result<Manifests> {
    let arguments = [&["test", "--compute-image=17=compute:1"], flags].concat();
    let matches = Options::augment_args(Command::new("test")).try_get_matches_from(arguments)?;
    Manifests::new(Options::from_arg_matches(&matches)?)
}

fn pod(uid: &str, status: Value) -> Pod {
    let mut pod = manifests(&[])
        .unwrap()
        .pod(1, &spec().into(), StartAs::Writer, &[])
        .unwrap();
    (pod.metadata.uid, pod.status) = (Some(uid.to_owned()), from_value(status).unwrap());
    pod
}

fn container_status(state: Value) -> Value {
    json!({ "containerStatuses": [{ "name": "postgres", "state": state }] })
}

#[test]
fn a_template_adds_to_a_pod_but_cannot_change_its_identity() {
    let template = json!({
        "metadata": { "labels": { "team": "a", "pg-quorum.internal/slot": "9" } },
        "spec": { "restartPolicy": "Always", "containers": [{ "name": "postgres", "imagePullPolicy": "Never" }] },
    });
    let mut file = tempfile::NamedTempFile::new().unwrap();
    write!(file, "{template}").unwrap();
    let flags = [
        "--compute-template",
        file.path().to_str().unwrap(),
        "--compute-parameter=a.b=$(HOME), 'x'",
    ];
    let pod = json!(
        manifests(&flags)
            .unwrap()
            .pod(1, &spec().into(), StartAs::Writer, &[])
            .unwrap()
    );
    let (labels, container) = (&pod["metadata"]["labels"], &pod["spec"]["containers"][0]);
    assert_eq!([&labels["team"], &labels["pg-quorum.internal/slot"]], ["a", "1"]);
    assert_eq!(
        [&pod["spec"]["restartPolicy"], &container["imagePullPolicy"]],
        ["Never"; 2]
    );
    assert_eq!(container["resources"]["limits"], json!({ "memory": "4096Mi" }));
    assert!(!pod.to_string().contains("TOP-SECRET") && !pod.to_string().contains('$'));
    let launch: Launch = serde_json::from_str(container["env"][1]["value"].as_str().unwrap()).unwrap();
    assert_eq!(launch.parameters["a.b"], "$(HOME), 'x'");
}

#[test]
fn a_pod_requests_the_disk_for_its_cache_unless_the_template_has_a_volume() {
    let pod = |flags: &[&str], gigabytes: u64| {
        let setup = Setup {
            size_bytes: gigabytes << 30,
            ..spec().into()
        };
        json!(
            manifests(flags)
                .unwrap()
                .pod(1, &setup, StartAs::Writer, &[])
                .unwrap()
                .spec
        )
    };
    let request = |pod: &Value| pod["containers"][0]["resources"]["requests"]["ephemeral-storage"].clone();
    let limit = ["--compute-parameter=pg_quorum.cache_size=10GB"];
    assert_eq!(
        [2, 1024].map(|size| request(&pod(&limit, size))),
        ["3072Mi", "11264Mi"]
    );

    let mut file = tempfile::NamedTempFile::new().unwrap();
    let container = json!({ "name": "postgres", "resources": { "requests": { "ephemeral-storage": "0" } } });
    write!(file, "{}", json!({ "spec": { "containers": [container] } })).unwrap();
    assert_eq!(
        request(&pod(&["--compute-template", file.path().to_str().unwrap()], 2)),
        "0"
    );

    let home = json!({ "name": "home", "ephemeral": {} });
    let mut file = tempfile::NamedTempFile::new().unwrap();
    write!(file, "{}", json!({ "spec": { "volumes": [home] } })).unwrap();
    let own = pod(
        &[
            "--compute-any-user",
            "--compute-template",
            file.path().to_str().unwrap(),
        ],
        2,
    );
    assert!(
        own["volumes"].as_array().unwrap().contains(&home) && request(&own).is_null(),
        "{own}"
    );
    assert!(!own["securityContext"].to_string().contains("999"));
}

#[test]
fn invalid_flags_are_refused_with_the_reason() {
    for (flag, expected) in [
        ("--compute-image=17", "MAJOR=IMAGE"),
        ("--compute-parameter=a b=1", "name of a parameter"),
        ("--compute-parameter=max_connections=5", "for each database"),
        ("--compute-template=/dev/null", "pod template"),
    ] {
        let error = manifests(&[flag]).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_pod_is_outdated_only_by_changes_that_it_cannot_follow() {
    let (pod, mut spec) = (pod("a", Value::Null), spec());
    let is_outdated = |flags: &[&str], spec: &Spec, has_started| {
        manifests(flags).unwrap().is_outdated(&pod, spec, has_started)
    };
    assert!(!is_outdated(&["--compute-image=18=other"], &spec, false));
    assert!(is_outdated(&["--compute-parameter=jit=off"], &spec, true));
    spec.policy.cpu.min = 1.0;
    assert!(!is_outdated(&[], &spec, true) && is_outdated(&[], &spec, false));
    assert!(is_outdated(&["--compute-resize-interval=0"], &spec, true));
    spec.image = Some("derived".to_owned());
    assert!(is_outdated(&[], &spec, true));
}

#[test]
fn requests_follow_use_within_the_policy_and_the_memory_limit_never_falls() {
    let (mut policy, mut resources) = (Policy::default(), Resources::of(&pod("a", Value::Null)).unwrap());
    assert_eq!(resources, Resources::initial(&policy, false));
    policy.memory_bytes.max = 2 << 30;
    for (used, expected) in [
        (1000, (1250, 1250)),
        (700, (1250, 1250)),
        (9000, (4000, 2048)),
        (10, (250, 512)),
    ] {
        let used = Consumption {
            millicores: used,
            memory_mb: used,
        };
        resources = resources.following(used, &policy, false);
        assert_eq!((resources.millicores, resources.memory_mb), expected);
        assert_eq!(resources.memory_limit_mb, 4096);
    }
}

#[test]
fn the_reasons_of_kubernetes_reach_the_report() {
    let unscheduled = json!({ "type": "PodScheduled", "status": "False", "message": "Insufficient cpu" });
    let unpulled = container_status(json!({ "waiting": { "reason": "ErrImagePull" } }));
    let killed = container_status(json!({ "terminated": { "exitCode": 137, "reason": "OOMKilled" } }));
    for (status, phase, expected) in [
        (
            json!({ "conditions": [unscheduled] }),
            Phase::Starting,
            "Insufficient cpu",
        ),
        (unpulled, Phase::Starting, "ErrImagePull"),
        (killed, Phase::Ended, "OOMKilled"),
        (
            json!({ "phase": "Failed", "reason": "Evicted" }),
            Phase::Ended,
            "Evicted",
        ),
    ] {
        let report = Compute::new(VOLUME, 1, pod("a", status)).report(Instant::now());
        assert_eq!(report.phase, phase);
        assert!(report.problem.unwrap().ends_with(expected));
    }
}

#[test]
fn a_pod_that_its_machine_ignores_is_given_up() {
    let mut pod = pod("a", json!({ "phase": "Pending" }));
    pod.spec.as_mut().unwrap().node_name = Some("dead".to_owned());
    let (compute, now) = (Compute::new(VOLUME, 1, pod), Instant::now());
    assert_eq!(compute.report(now).phase, Phase::Starting);
    assert_eq!(compute.report(now + ASSIGNMENT_TIMEOUT).phase, Phase::Ended);
}

#[test]
fn a_late_or_interrupted_watch_neither_ends_nor_revives_a_compute() {
    let (mut inventory, [old, new]) = (
        Inventory::default(),
        ["old", "new"].map(|uid| pod(uid, Value::Null)),
    );
    let first = inventory.add(&old).unwrap();
    inventory.remove(&first);
    inventory.apply(Event::Init);
    let second = inventory.add(&new).unwrap();
    for event in [
        Event::InitApply(old.clone()),
        Event::InitDone,
        Event::Delete(old),
        Event::Init,
        Event::Init,
    ] {
        inventory.apply(event);
        assert_eq!(inventory.get(VOLUME, 1).unwrap().uid, "new");
        assert_eq!(second.report(Instant::now()).phase, Phase::Starting);
    }
    inventory.apply(Event::InitDone);
    assert_eq!(second.report(Instant::now()).phase, Phase::Ended);
}

#[test]
fn replacements_that_are_stuck_delay_others_for_a_limited_time() {
    let (mut turns, now) = (Turns::default(), Instant::now());
    assert!((0..MAX_TURNS).all(|_| turns.request(VolumeId::random(), now)));
    assert!(!turns.request(VOLUME, now));
    assert!(turns.request(VOLUME, now + TURN_TIMEOUT));
}

#[tokio::test]
async fn an_address_that_another_database_has_got_is_unreachable_and_not_ended() {
    let keys = tempfile::tempdir().unwrap();
    operations::authority::init(keys.path()).unwrap();
    let agents = Arc::new(Agents::new(keys.path()).unwrap());
    let pair = keys.path().join(PAIR_FILE);
    std::fs::write(&pair, &agents.secret_files(&spec().into()).unwrap()[PAIR_FILE].0).unwrap();
    let files = TlsFiles {
        authority: keys.path().join(AUTHORITY_FILE),
        certificate: pair.clone(),
        key: pair,
    };
    // The port is fixed, so each run has its own loopback address.
    let address = Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + std::process::id());
    let listener = tokio::net::TcpListener::bind((address, AGENT_PORT))
        .await
        .unwrap();
    let mut incoming = tls::incoming(listener, Some(Tls::load(files).unwrap()));
    tokio::spawn(async move {
        while let Some(mut accepted) = incoming.recv().await {
            let _: Envelope = receive(&mut accepted.connection).await.unwrap();
            send(&mut accepted.connection, &Reply::Ok(Report::default()))
                .await
                .unwrap();
        }
    });
    let mut status = container_status(json!({ "running": {} }));
    status["podIP"] = json!(address);
    let [own, other] = [VOLUME, VolumeId::random()]
        .map(|volume| Arc::new(Compute::new(volume, 1, pod("a", status.clone()))));
    own.call(&agents, Request::Report, MAX_SILENCE).await.unwrap();
    let refusal = other
        .call(&agents, Request::Report, MAX_SILENCE)
        .await
        .unwrap_err();
    assert!(refusal.message.contains("certificate"), "{refusal}");
    other.refresh(&agents).await;
    let report = other.report(Instant::now() + MAX_SILENCE);
    assert_eq!(
        (report.phase, report.is_unreachable, report.host),
        (Phase::Starting, true, None)
    );
}

//! Checks the test's own cluster with a pod that has nothing of pg_quorum, so that a later failure is the product's.

use pg_quorum_tests::kubernetes::{ControlPlane, NAMESPACE};
use serde_json::json;

use crate::kubelet::guest::Guest;
use crate::kubelet::wait_for;

/// Serves a file from its volume, and fetches it through its own Service.
const SCRIPT: &str = "cd /data; echo served >index.html; httpd -p 8080
    until timeout 20 wget -O fetched http://plain/; do sleep 2; done";

pub fn check_dns_services_and_volumes(plane: &ControlPlane, guest: &Guest) {
    let metadata = json!({"name": "plain", "labels": {"app": "plain"}});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let service = json!({"selector": metadata["labels"], "ports": [{"port": 80, "targetPort": 8080}]});
    let pod = json!({
        // Otherwise /etc/hosts would resolve the name of the Service.
        "hostname": "client",
        "restartPolicy": "Never",
        "securityContext": {"runAsNonRoot": true, "fsGroup": 999, "seccompProfile": {"type": "RuntimeDefault"}},
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "plain"}}],
        "containers": [{
            "name": "plain",
            "image": "localhost/pg-quorum-test-sandbox:1",
            "imagePullPolicy": "Never",
            "command": ["/busybox", "sh", "-ec", SCRIPT],
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        }],
    });
    let path = format!("/api/v1/namespaces/{NAMESPACE}");
    for (kind, spec) in [
        ("persistentvolumeclaims", claim),
        ("services", service),
        ("pods", pod),
    ] {
        plane.api.create(
            &format!("{path}/{kind}"),
            &json!({"metadata": metadata, "spec": spec}),
        );
    }
    wait_for("a plain pod has used DNS, a Service and a volume", || {
        let pod = plane.api.get(&format!("{path}/pods/plain")).unwrap();
        assert_ne!(pod["status"]["phase"], "Failed", "{}", pod["status"]);
        pod["status"]["phase"] == "Succeeded"
    });
    assert_eq!(guest.run("cat /volumes/*/fetched"), "served\n");
    plane.kubectl(&["delete", "pod,service,pvc", "plain", "--wait=false"]);
}

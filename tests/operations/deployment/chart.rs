//! What Helm and a real API server accept and refuse.

use serde_json::{Value, json};
use test_support::processes::sterna_command::short_wait;
use test_support::wait::until;

use super::control_plane::{ControlPlane, Namespace, Tools, chart, elements, text, values_file};

/// Registers the operators' kinds without their schemas, so only their metadata is validated.
async fn register_operator_kinds(tools: &Tools) {
    let kinds = [
        ("keda.sh", "v1alpha1", "ScaledObject"),
        ("cert-manager.io", "v1", "Certificate"),
        ("monitoring.coreos.com", "v1", "PodMonitor"),
    ];
    let definitions = kinds.map(|(group, version, kind)| {
        let plural = format!("{}s", kind.to_lowercase());
        let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        json!({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.{group}") },
            "spec": {
                "group": group,
                "scope": "Namespaced",
                "names": { "kind": kind, "plural": plural },
                "versions": [{
                    "name": version, "served": true, "storage": true,
                    "schema": { "openAPIV3Schema": schema },
                }],
            },
        })
    });
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": definitions });
    std::fs::write(tools.dir.file("kinds.json"), list.to_string()).expect("writable");
    let create = ["create", "-f", "kinds.json"];
    tools.command("kubectl", &create).ok().await;
    until("the kinds to be served", short_wait(), || async {
        let get = ["get", "scaledobjects,certificates,podmonitors"];
        (tools.command("kubectl", &get).run().await.code == 0).then_some(())
    })
    .await;
}

/// Waits until the disruption budgets select exactly these numbers of pods.
async fn wait_for_budgets(namespace: &Namespace<'_>, coordinators: usize, workers: usize) {
    until("the budgets to select the pods", short_wait(), || async {
        let budgets = namespace.list("poddisruptionbudgets").await;
        let selected = budgets.iter().map(|pdb| &pdb["status"]["expectedPods"]);
        (Value::from_iter(selected.cloned()) == json!([coordinators, workers])).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restricted_namespaces_admit_the_pods_of_every_value_set() {
    let Some(kubernetes) = ControlPlane::start() else {
        return;
    };
    let tools = &kubernetes.tools;
    register_operator_kinds(tools).await;
    let longest_release = "x".repeat(53);
    // With autoscaling, the Deployment keeps its default of one pod, because no autoscaler runs.
    for (values, release, coordinators, workers) in [
        ("defaults", "sterna", 3, 2),
        ("single-node", "trial", 1, 1),
        ("hpa", longest_release.as_str(), 5, 1),
        ("operators", "sterna", 3, 1),
    ] {
        let lint = ["lint", "--strict", &chart(), "-f", &values_file(values)];
        tools.command("helm", &lint).ok().await;
        let namespace = kubernetes.namespace(values).await;
        namespace.deploy(release, values).ok().await;
        namespace.pods("coordinator", coordinators).await;
        namespace.pods("worker", workers).await;
        wait_for_budgets(&namespace, coordinators, workers).await;
    }
    assert_references_resolve(tools).await;
    assert_pod_settings_apply(tools).await;
    assert_unsafe_upgrades_are_refused(tools).await;
    assert_new_image_requires_a_stop(tools).await;
    assert_faulty_values_are_noticed(&kubernetes).await;
}

async fn assert_pod_settings_apply(tools: &Tools) {
    let namespace = Namespace::existing(tools, "operators");
    let pinned = format!("sterna@sha256:{}", "a".repeat(64));
    for (role, count, image) in [
        ("coordinator", 3, "sterna:1"),
        ("worker", 1, pinned.as_str()),
    ] {
        let pod = &namespace.pods(role, count).await[0];
        let spec = &pod["spec"];
        assert_eq!(pod["metadata"]["labels"]["team"], "data");
        assert_eq!(spec["containers"][0]["image"], image);
        assert_eq!(spec["containers"][1]["name"], "agent");
        assert_eq!(spec["initContainers"][0]["name"], "proxy");
        assert_eq!(
            spec["affinity"]["nodeAffinity"].is_object(),
            role == "worker"
        );
    }
}

async fn assert_unsafe_upgrades_are_refused(tools: &Tools) {
    for (values, release, name, value, is_safe) in [
        ("defaults", "sterna", "coordinator.replicas", 1, false),
        ("defaults", "sterna", "network.grpcPort", 7500, false),
        ("single-node", "trial", "coordinator.replicas", 3, true),
        ("single-node", "trial", "coordinator.replicas", 2, true),
        ("single-node", "trial", "coordinator.replicas", 1, true),
    ] {
        let namespace = Namespace::existing(tools, values);
        let setting = format!("--set={name}={value}");
        let upgrade = namespace.deploy(release, values).args(&[&setting]);
        let output = upgrade.run().await;
        let outcome = (output.code == 0, output.stderr.contains(name));
        assert_eq!(outcome, (is_safe, !is_safe), "{setting}: {output}");
    }
}

async fn assert_new_image_requires_a_stop(tools: &Tools) {
    let namespace = Namespace::existing(tools, "defaults");
    let upgrade = || {
        namespace
            .deploy("sterna", "defaults")
            .args(&["--set=image.tag=next"])
    };
    let refused = upgrade().run().await;
    assert!(
        refused.code != 0 && refused.stderr.contains("stopped=true"),
        "{refused}"
    );
    upgrade().args(&["--set=stopped=true"]).ok().await;
    namespace.pods("coordinator", 0).await;
    namespace.pods("worker", 0).await;
    upgrade().ok().await;
    for (role, count) in [("coordinator", 3), ("worker", 2)] {
        for pod in namespace.pods(role, count).await {
            assert!(
                text(&pod["spec"]["containers"][0]["image"]).ends_with(":next"),
                "{pod}"
            );
        }
    }
}

/// The API server does not check that one object's reference to another leads anywhere.
async fn assert_references_resolve(tools: &Tools) {
    let [hpa, operators] = ["hpa", "operators"].map(|name| Namespace::existing(tools, name));
    for (namespace, kind) in [(&hpa, "hpa"), (&operators, "scaledobjects")] {
        let autoscaler = &namespace.list(kind).await[0];
        let target = text(&autoscaler["spec"]["scaleTargetRef"]["name"]);
        namespace.get("deployment", target).await;
    }
    let scaled = operators.get("scaledobject", "sterna-worker").await;
    let query = text(&scaled["spec"]["triggers"][0]["metadata"]["query"]);
    let monitor = operators.get("podmonitor", "sterna-coordinator").await;
    let added = &monitor["spec"]["podMetricsEndpoints"][0]["relabelings"][0];
    let label = format!("{}={}", text(&added["targetLabel"]), added["replacement"]);
    assert!(query.contains(&label), "{query} lacks {label}");
    for (role, count) in [("coordinator", 3), ("worker", 1)] {
        let name = format!("sterna-{role}");
        let certificate = &operators.get("certificate", &name).await["spec"];
        assert_eq!(certificate["subject"]["organizationalUnits"], json!([name]));
        let pod = &operators.pods(role, count).await[0];
        let mut volumes = elements(&pod["spec"]["volumes"]).iter();
        assert!(volumes.any(|volume| volume["secret"]["secretName"] == certificate["secretName"]));
    }
}

/// Shows that the checks above can fail: both mistakes pass `helm lint`.
async fn assert_faulty_values_are_noticed(kubernetes: &ControlPlane) {
    let namespace = kubernetes.namespace("faulty").await;
    let misspelled = ["--set", "worker.resources.limit.cpu=1"];
    let deploy = namespace.deploy("misspelled", "defaults").args(&misspelled);
    let refused = deploy.run().await;
    let names_the_field = refused.stderr.contains("resources.limit");
    assert!(refused.code != 0 && names_the_field, "{refused}");

    let namespace = kubernetes.namespace("privileged").await;
    let root = ["--set", "podSecurityContext.runAsNonRoot=false"];
    let deploy = namespace.deploy("sterna", "defaults").args(&root);
    deploy.ok().await;
    for owner in ["StatefulSet", "ReplicaSet"] {
        until("Pod Security to refuse a pod", short_wait(), || async {
            let mut events = namespace.list("events").await.into_iter();
            events.find(|event| {
                event["involvedObject"]["kind"] == owner
                    && text(&event["message"]).contains("violates PodSecurity")
            })
        })
        .await;
    }
    assert_eq!(namespace.list("pods").await, [] as [Value; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_values_are_refused_by_name() {
    let Some(tools) = Tools::find() else {
        return;
    };
    for (setting, named) in [
        ("image.repository=", "image.repository"),
        ("image.digest=latest", "digest"),
        (r"worker.podLabels.app\.kubernetes\.io/name=x", "podLabels"),
        ("tls.enable=false", "enable"),
        ("tls.enabled=null", "enabled"),
        ("coordinator.replicas=0", "replicas"),
        ("coordinator.allowWebhooks={example.com}", "allowWebhooks"),
        ("worker.secrets={../tls}", "secrets"),
        ("autoscaling.mode=keda", "prometheusUrl"),
        ("autoscaling.minReplicas=9", "maxReplicas"),
        ("podMonitor.enabled=true", "tokenSecret"),
    ] {
        let render = ["template", &chart(), "-f", &values_file("defaults")];
        let command = tools.command("helm", &render).args(&["--set", setting]);
        let refused = command.run().await;
        let is_named = refused.stderr.contains(named);
        assert!(refused.code != 0 && is_named, "{setting}: {refused}");
    }
}

#[test]
fn the_chart_has_the_version_of_the_program() {
    let file = std::fs::read_to_string(format!("{}/Chart.yaml", chart())).expect("readable");
    let chart: Value = serde_saphyr::from_str(&file).expect("YAML");
    assert_eq!(chart["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(chart["appVersion"], env!("CARGO_PKG_VERSION"));
}

//! Tests of the pages during an outage, and of refusals that must name their rule.

use super::*;

/// Returns a console, and the cookie of an administrator.
async fn signed_in() -> (Rig, String) {
    let rig = Rig::new();
    rig.person("mai", Role::Administrator).await;
    let cookie = rig.browser("mai").await;
    (rig, cookie)
}

async fn submit(rig: &Rig, cookie: &str, operation: &str, form: String) -> String {
    let request = http::Request::post(format!("/do/{operation}")).header("origin", ORIGIN);
    rig.send(request.header("cookie", format!("__Host-session={cookie}")), form).await.2
}

#[tokio::test]
async fn the_overview_names_a_rack_that_is_down_first_and_folds_its_nodes() {
    let (rig, cookie) = signed_in().await;
    let reason = |code, text, domain: Option<&str>| json!({"severity": "WARN", "code": code, "text": text, "next": "plinth status", "down_domain": domain});
    *lock(&rig.fake.answer) = Some(json!({
        "health": "CRITICAL", "reads": true, "reads_partly": true, "writes": true,
        "reasons": [
            reason("R303", "13 stripes have too few fragments", None),
            reason("N204", "rack1 is down", Some("rack1")),
            reason("N201", "node s1 is DOWN", Some("rack1")),
        ],
        "down_domains": [{"name": "rack1", "nodes": ["m1", "s1"]}],
        "stripes": {"lacking": {"1": 20, "2": 146}, "complete": true},
        "waiting": ["repair j1 waits for a machine"],
        "narrow_objects": 7,
    }));
    let page = rig.page(&cookie, "/").await;
    let at = |words: &str| page.find(words).unwrap_or_else(|| panic!("no {words} in {page}"));
    let order = ["partly", "rack1 is down", "Its nodes: m1, s1", "node s1 is DOWN", "</details>", "13 stripes"];
    assert!(order.map(at).is_sorted());
    assert_eq!(page.matches("node s1 is DOWN").count(), 1);
    assert!(at("166 (20 lack 1, 146 lack 2)") < at("Objects to widen") && at("waits for a machine") > 0);
    assert!(!page.contains("writes go on"));
}

#[tokio::test]
async fn the_map_groups_the_nodes_of_a_machine() {
    let (rig, cookie) = signed_in().await;
    let node = |name, machine| json!({"name": name, "domain": "rack1", "machine": machine, "state": "UP"});
    let nodes = [node("g1", "10.0.0.1"), node("g2", "10.0.0.2"), node("s1", "10.0.0.1"), node("s2", "10.0.0.2")];
    *lock(&rig.fake.answer) = Some(json!({ "items": nodes }));
    let page = rig.page(&cookie, "/nodes").await;
    let order = ["Machine 10.0.0.1", "/nodes/g1", "/nodes/s1", "Machine 10.0.0.2", "/nodes/g2", "/nodes/s2"];
    assert!(order.map(|words| page.find(words).unwrap()).is_sorted(), "{page}");
}

#[tokio::test]
async fn a_refusal_names_the_rule_or_the_limit() {
    let (rig, cookie) = signed_in().await;
    let page = submit(&rig, &cookie, "create_bucket", "bucket=My+Bucket&back=/buckets".into()).await;
    assert!(page.contains("3 to 63 lower-case letters") && page.contains(r#"value="My Bucket""#), "{page}");
    for (bytes, limit) in [(30_000, "20480 bytes"), (300_000, "a policy in it 20 KiB")] {
        let form = format!("bucket=sales&confirm=sales&document={}", "x".repeat(bytes));
        let page = submit(&rig, &cookie, "set_bucket_policy", form).await;
        assert!(page.contains(limit), "{bytes}: {}", &page[..page.len().min(9_000)]);
    }
    let refusal = rig.console.gateway().unwrap().link("sales", ["a/../b", ""], "GET", 0).err().unwrap();
    assert!(refusal.message.contains("Use an S3 client"), "{refusal}");
}

//! The demo's self-test: exercises the running cluster step by step, and prints a line only for a step that has
//! succeeded.

use crate::demo::nodes::{BUCKET, Demo};
use crate::init::{Laid, Plan};
use crate::output::print_line;
use bytes::Bytes;
use plinth_client::Client;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_iam::secret::sha256;
use plinth_protocol::cluster::map::State;
use plinth_protocol::meta::{AdminReply, AdminRequest, DueQuery, Query, Reply};
use plinth_protocol::{GROUP_SYSTEM, GroupId, HybridTime, NodeId, Role};
use plinth_remote::{Answer, Method, Remote, RemoteError, Request, Settings, StatusCode};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long one step may take.
const STEP_TIME_MAX: Duration = Duration::from_secs(30);
/// Pause between two looks at a state that is to come.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// What creating a bucket answers in a demo that was kept.
const OWNED: &str = "BucketAlreadyOwnedByYou";
/// Bytes of the object that is put and read back.
const OBJECT_BYTES: usize = 8 << 20;

/// A step that held.
#[derive(Debug, Clone)]
pub struct Step {
    /// What was seen.
    pub text: String,
    /// How long it took.
    pub milliseconds: u128,
}

/// A self-test over a running demo.
pub struct SelfTest<'a> {
    demo: &'a Demo,
    plan: &'a Plan,
    s3: Settings,
    human: bool,
    started: Instant,
}

impl<'a> SelfTest<'a> {
    /// Makes a test.
    pub fn new(demo: &'a Demo, plan: &'a Plan, laid: &Laid, human: bool, started: Instant) -> Self {
        let endpoint = plan.nodes.iter().find_map(|node| node.s3).expect("a demo has a gateway");
        let s3 = Settings::new(&format!("http://{endpoint}"), &laid.access_key, &laid.secret_key.0);
        SelfTest { demo, plan, s3, human, started }
    }

    /// Runs all steps; the first that does not hold ends it.
    pub async fn run(&self) -> Result<Vec<Step>, Error> {
        let mut steps = Vec::new();
        let client = self.demo.gateway_client().await.ok_or_else(|| broken("the demo has no gateway"))?;
        self.step(&mut steps, self.started, self.leader(&client)).await?;
        self.step(&mut steps, Instant::now(), self.storage(&client)).await?;
        let object = random_bytes();
        self.step(&mut steps, Instant::now(), self.put_and_get(&object)).await?;
        self.step(&mut steps, Instant::now(), self.lose_a_node(&client, &object)).await?;
        self.step(&mut steps, Instant::now(), self.fill_in(&client)).await?;
        Ok(steps)
    }

    async fn step(
        &self,
        steps: &mut Vec<Step>,
        since: Instant,
        work: impl Future<Output = Result<String, Error>>,
    ) -> Result<(), Error> {
        let text = tokio::time::timeout(STEP_TIME_MAX, work).await.map_err(|_| broken("a step took too long"))??;
        let step = Step { text, milliseconds: since.elapsed().as_millis() };
        if self.human {
            print_line(&format!("  ✔ {:<60} {:>6} ms", step.text, step.milliseconds));
        }
        steps.push(step);
        Ok(())
    }

    async fn leader(&self, client: &Client) -> Result<String, Error> {
        let map = client.map();
        let metas: Vec<NodeId> =
            map.nodes.iter().filter(|node| node.roles.contains(&Role::Meta)).map(|node| node.node).collect();
        loop {
            // Linearizable reads prove that each group has a leader with a quorum.
            let deadline = Instant::now() + STEP_TIME_MAX;
            client.query(GROUP_SYSTEM, Query::Map(Some(map.epoch)), deadline).await?;
            for shard in &map.shards {
                client.query(shard.group, Query::ShardStat, deadline).await?;
            }
            if let Some(leader) = self.demo.leader().await {
                let name = map.node(leader).map_or_else(|| leader.to_string(), |node| node.name.clone());
                let shards = match map.shards.len() {
                    1 => String::new(),
                    many => format!(", {many} object shards"),
                };
                return Ok(format!("{} metadata nodes, leader {name}{shards}", metas.len()));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn storage(&self, client: &Client) -> Result<String, Error> {
        let map = client.map();
        let nodes = map.nodes.iter().filter(|node| node.roles.contains(&Role::Storage)).count();
        if let Err(error) = self.send(Request::new(Method::PUT, BUCKET, "")).await
            && error.code() != Some(OWNED)
        {
            return Err(failed("creating the bucket", error));
        }
        let index = Request::new(Method::PUT, BUCKET, plinth_tables::INDEX_KEY).header("if-none-match", "*").body("{}");
        if let Err(error) = self.send(index).await
            && error.status() != Some(StatusCode::PRECONDITION_FAILED.as_u16())
        {
            return Err(failed("making the bucket a warehouse", error));
        }
        Ok(format!("{nodes} storage nodes, {} disks, code {}", map.disks.len(), map.code))
    }

    async fn put_and_get(&self, object: &Bytes) -> Result<String, Error> {
        self.put("selftest/first", object).await?;
        self.get("selftest/first", object).await?;
        Ok(format!("put and get {} MiB, SHA-256 equal", OBJECT_BYTES >> 20))
    }

    async fn lose_a_node(&self, client: &Client, object: &Bytes) -> Result<String, Error> {
        self.demo.stop_node("s3").await?;
        self.get("selftest/first", object).await?;
        self.put("selftest/without-s3", object).await?;
        self.get("selftest/without-s3", object).await?;
        // The stopped node has said so: stripes go to groups without it, unless one was on its way.
        match degraded(client).await? {
            0 => Ok("stopped s3: old object read, new object written to the others".into()),
            _ => {
                let width = self.plan.code.width();
                Ok(format!("stopped s3: old object read, new object written ({} of {width})", width - 1))
            }
        }
    }

    async fn fill_in(&self, client: &Client) -> Result<String, Error> {
        let before = degraded(client).await?;
        self.demo.start_node("s3").await?;
        loop {
            client.refresh_map().await?;
            let is_up = client.map().nodes.iter().any(|node| node.name == "s3" && node.state == State::Up);
            let left = degraded(client).await?;
            if left == 0 && is_up {
                let stripes = if before == 1 { "stripe" } else { "stripes" };
                return Ok(format!("started s3: it serves again, {before} {stripes} rebuilt, 0 at risk"));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Sends a request once, on a connection of its own.
    async fn send(&self, request: Request) -> Result<Answer, RemoteError> {
        Remote::open(&self.s3, Arc::new(plinth_node::clock::wall_clock_ms))?.call_once(request).await
    }

    async fn put(&self, key: &str, object: &Bytes) -> Result<(), Error> {
        let request = Request::new(Method::PUT, BUCKET, key).body(object.clone());
        self.send(request).await.map(drop).map_err(|error| failed("put", error))
    }

    async fn get(&self, key: &str, object: &Bytes) -> Result<(), Error> {
        let request = Request::new(Method::GET, BUCKET, key).answer_bytes_max(OBJECT_BYTES);
        let answer = self.send(request).await.map_err(|error| failed("get", error))?;
        if sha256(&answer.body) != sha256(object) {
            return Err(broken("the object read back is not the one that was put"));
        }
        Ok(())
    }
}

impl Demo {
    /// Returns the leader of the system group as the metadata nodes see it.
    async fn leader(&self) -> Option<NodeId> {
        for meta in self.metas().await {
            if let Ok(AdminReply::RaftStatus(status)) = meta.handle_admin(AdminRequest::RaftStatus).await
                && let Some(system) = status.groups.iter().find(|group| group.group == GROUP_SYSTEM)
                && let Some(leader) = system.leader
            {
                return Some(leader);
            }
        }
        None
    }
}

/// Counts the stripes that lack fragments.
async fn degraded(client: &Client) -> Result<usize, Error> {
    let mut count = 0;
    let groups: Vec<GroupId> = client.map().shards.iter().map(|shard| shard.group).collect();
    for group in groups {
        let query = Query::FillIns(DueQuery {
            before: HybridTime(u64::MAX),
            after: None,
            limit: 1000,
            age_ms: None,
            lane: None,
        });
        match client.query(group, query, Instant::now() + STEP_TIME_MAX).await? {
            Reply::FillIns(page) => count += page.rows.len(),
            other => return Err(broken(format!("unexpected reply {other:?}"))),
        }
    }
    Ok(count)
}

fn random_bytes() -> Bytes {
    let mut bytes = vec![0; OBJECT_BYTES];
    for chunk in bytes.chunks_mut(64) {
        chunk.copy_from_slice(&plinth_iam::secret::draw::<64>());
    }
    Bytes::from(bytes)
}

fn failed(what: &str, error: RemoteError) -> Error {
    match error {
        RemoteError::Refused { status, code, message, .. } => {
            broken(format!("{what}: status {status}, {}", said(status, &code, &message)))
        }
        other => broken(other),
    }
}

/// Returns what an S3 error says, and for one that a demo meets on a full machine what helps.
fn said(status: StatusCode, code: &str, message: &str) -> String {
    let text = if code.is_empty() { message.to_owned() } else { format!("{code}: {message}") };
    match status {
        StatusCode::INSUFFICIENT_STORAGE => format!(
            "{text} The metadata keeps 512 MiB of the file system free: make room where the demo's data is (TMPDIR, or \
             --keep DIR)"
        ),
        _ => text,
    }
}

fn broken(text: impl ToString) -> Error {
    Error::new(ErrorCode::SelfTest, format!("self-test: {}", text.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_demo_on_a_full_machine_says_where_to_make_room() {
        let text = said(StatusCode::INSUFFICIENT_STORAGE, "InsufficientStorage", "The cluster is full.");
        assert!(text.starts_with("InsufficientStorage: The cluster is full. ") && text.contains("TMPDIR"), "{text}");
        assert_eq!(said(StatusCode::FORBIDDEN, "A", "B"), "A: B");
        assert_eq!(said(StatusCode::BAD_GATEWAY, "", "no XML"), "no XML");
    }
}

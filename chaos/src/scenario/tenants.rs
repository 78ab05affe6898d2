//! Chaos scenarios with tenants that harm each other, and with stolen credentials.

use crate::cluster::operator::Operator;
use crate::cluster::{Node, Role};
use crate::driver::founding::install;
use crate::driver::keeper;
use crate::error::{Doing, Error, Result};
use crate::fault::Fault;
use crate::figures::Requests;
use crate::net::Network;
use crate::run::Run;
use crate::run::safety::ACCOUNT;
use crate::s3::{Access, Request, S3, answer_on};
use plinth_history::{Input, Outcome, Verb};
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Far more than a gateway reads ahead, and sockets hold.
const LARGE_BYTES: u32 = 40 << 20;
const UNREAD_DOWNLOADS: usize = 200;
const FLOOD_CONNECTIONS: usize = 64;
const GATEWAY_MIB_MAX: f64 = 768.0;

pub(super) fn slow_reader(run: &mut Run) -> Result<()> {
    let mut client = run.client();
    run.promise("an object is written", |_| client.put("slow", LARGE_BYTES))?;
    let begun = client.begin(Verb::Get, "slow", Input::default());
    let stream = client.s3.begin(&client.request("GET", "slow"), 0)?;
    stream.peek(&mut [0]).doing("begin a download")?;
    run.during("a download stalls, and its object is deleted".into(), |run| {
        run.promise("the object is deleted", |_| client.delete("slow"))?;
        // Longer than a local cluster keeps deleted data, and shorter than a gateway waits for a reader.
        run.hold(20.0)
    })?;
    run.see("the object is gone", |_| client.get("slow").is_some_and(|output| output.status == Some(404)))?;
    let read = run.recorder.add(begun, &answer_on(stream));
    match read.outcome {
        Outcome::Ok => Ok(()),
        _ => Err(Error::Broken(format!("a download that had begun failed: {}", read.output.error.unwrap_or_default()))),
    }
}

/// Sends small PUTs, large GETs or listings until it `ends`, and counts the answers.
fn flood(access: &Access, number: usize, ends: &AtomicBool, answers: &AtomicU64) {
    let mut s3 = S3::new(access, number);
    let request = match number % 3 {
        0 => Request::new("PUT", format!("/noisy/{number}")).body(vec![7; 4096]),
        1 => Request::new("GET", "/noisy/large").header("range", "bytes=0-1048575"),
        _ => Request::new("GET", "/noisy").query("list-type", 2),
    };
    while !ends.load(Relaxed) {
        answers.fetch_add(u64::from(s3.attempt(&request).is_ok()), Relaxed);
    }
}

pub(super) fn noisy_tenant(run: &mut Run) -> Result<()> {
    run.request(&["account", "create", "noisy"])?;
    let access = run.new_key("noisy")?.1;
    let (mut s3, large) = (S3::new(&access, 0), run.client().body(LARGE_BYTES));
    s3.insist(&Request::new("PUT", "/noisy"), run.patience())?;
    s3.insist(&Request::new("PUT", "/noisy/large").body(large), run.patience())?;
    if s3.insist(&Request::new("GET", format!("/{}", run.recorder.bucket)), run.patience())?.status != 403 {
        return Err(Error::Broken("one account can list the bucket of another".into()));
    }
    let mut peak_mib = 0.0f64;
    let mut endure = |run: &mut Run| {
        let since = run.now();
        while run.now() < since + run.share(2) {
            run.hold(1.0)?;
            let gateways = run.cluster.nodes.iter().filter(|node| node.s3.is_some());
            let resident = gateways.filter_map(|node| node.metric("process_resident_memory_bytes"));
            peak_mib = resident.map(|bytes| bytes / f64::from(1 << 20)).fold(peak_mib, f64::max);
        }
        run.writes_resume(run.now()).map(drop)
    };
    let unread = run.during(format!("another account leaves {UNREAD_DOWNLOADS} downloads unread"), |run| {
        let begin = |number| S3::new(&access, number).begin(&Request::new("GET", "/noisy/large"), 0);
        let streams = (0..UNREAD_DOWNLOADS).map(begin).collect::<Result<Vec<_>>>()?;
        let mut head = [0; 12];
        run.see("a download has begun", |_| streams[0].peek(&mut head).is_ok() && head.ends_with(b"200"))?;
        endure(run)
    })?;
    let (ends, answers) = (AtomicBool::new(false), AtomicU64::new(0));
    let flooded = run.during(format!("another account floods on {FLOOD_CONNECTIONS} connections"), |run| {
        std::thread::scope(|scope| {
            for number in 0..FLOOD_CONNECTIONS {
                let (access, ends, answers) = (&access, &ends, &answers);
                scope.spawn(move || flood(access, number, ends, answers));
            }
            let done = run.see("the flood is answered", |_| answers.load(Relaxed) > 0).and_then(|()| endure(run));
            ends.store(true, Relaxed);
            done
        })
    })?;
    run.note(format!("the flood got {} answers", answers.into_inner()));
    run.measure_p99("unread downloads of another account, p99 of GET", Requests::stored_gets, unread, 2.0);
    run.measure_p99("flood of another account, p99 of PUT", Requests::stored_puts, flooded, 2.0);
    let is_bounded = peak_mib <= GATEWAY_MIB_MAX;
    let target = format!("≤ {GATEWAY_MIB_MAX} MiB");
    run.measure("most memory of a gateway", format!("{peak_mib:.0} MiB"), &target, Some(is_bounded));
    if is_bounded { Ok(()) } else { Err(Error::Broken(format!("a gateway has taken {peak_mib:.0} MiB"))) }
}

pub(super) fn stolen_key(run: &mut Run) -> Result<()> {
    let (mut times, mut round) = (Vec::new(), 0);
    let list = Request::new("GET", format!("/{}", run.recorder.bucket)).query("max-keys", 1);
    while run.goes_on(round, 1) {
        let (id, access) = run.new_key(ACCOUNT)?;
        let all_answer = |status: u16| {
            let ask = |gateway| S3::new(&access, gateway).attempt(&list);
            (0..access.gateways.len()).all(|gateway| ask(gateway).is_ok_and(|answer| answer.status == status))
        };
        run.during(format!("the key {id} is stolen"), |run| {
            run.see("the key works on every gateway", |_| all_answer(200))?;
            run.request(&["key", "revoke", &id])?;
            let revoked = run.now();
            times.push(run.expect("every gateway refuses the key", |_| all_answer(403))? - revoked);
            Ok(())
        })?;
        run.hold(4.0)?;
        run.expect("every gateway still refuses the key", |_| all_answer(403))?;
        round += 1;
    }
    run.measure_times("key revoked, until every gateway refuses it", &times, Some(3.0));
    Ok(())
}

/// Copies a storage node's configuration and certificate to a spare machine, without its disk. Returns that node.
fn steal(run: &Run, victim: &str) -> Result<Node> {
    let (name, real) = (run.spare()?, run.cluster.node(victim)?);
    let (from, to) = (run.cluster.node_folder(victim), run.cluster.node_folder(name));
    fs::create_dir_all(to.join("d0"))?;
    for file in ["node.crt", "node.key"] {
        fs::copy(from.join(file), to.join(file))?;
    }
    let address = Network::open(&run.cluster.folder)?.address(name)?;
    let old = real.address.map(|address| format!("\"{address}:")).unwrap_or_default();
    let data = real.data.clone().unwrap_or_default();
    let config = fs::read_to_string(from.join("plinth.toml"))?.replace(&old, &format!("\"{address}:"));
    fs::write(to.join("plinth.toml"), config.replace(&*data.to_string_lossy(), &to.to_string_lossy()))?;
    let profile = fs::read_to_string(&run.cluster.profile)?;
    fs::write(to.join("profile.toml"), profile.replace("admin.crt", "node.crt").replace("admin.key", "node.key"))?;
    install(&run.cluster, name, &run.cluster.plinth)?;
    let port = real.health.rsplit(':').next().unwrap_or_default();
    Ok(Node { name: name.into(), health: format!("{address}:{port}"), ..real.clone() })
}

pub(super) fn stolen_certificate(run: &mut Run) -> Result<()> {
    let victim = run.pick(Role::Storage);
    let (impostor, other) = (steal(run, &victim)?, run.pick_but(Role::Storage, &victim));
    let profile = Some(run.cluster.node_folder(&impostor.name).join("profile.toml"));
    let thief = Operator { profile, ..run.operator.clone() };
    run.may_exit.insert(impostor.name.clone());
    run.during(format!("a thief has the certificate of {victim}"), |run| {
        for request in [
            format!("key create --account {ACCOUNT}"),
            "account list".into(),
            "cluster token create --roles meta".into(),
            format!("node deny {other}"),
            "gc pause --reason theft".into(),
        ] {
            match thief.ask(&request.split(' ').collect::<Vec<_>>()).map_err(|error| error.to_string()) {
                Ok(_) => return Err(Error::Broken(format!("the thief was obeyed: plinth {request}"))),
                Err(refusal) => {
                    run.see(&format!("the cluster has refused {refusal}"), |_| refusal.contains("may not"))?
                }
            }
        }
        run.keeper().request::<()>(&keeper::Request::Adopt(impostor.name.clone()))?;
        run.see(&format!("a second {victim} runs on another machine"), |_| impostor.readiness().is_some())?;
        run.hold(run.share(3))?;
        run.writes_resume(run.now())?;
        let keys = run.read_back()?;
        run.note(format!("{keys} keys are read beside the thief"));
        // Does what `docs/operations/security.md` says.
        run.request(&["node", "deny", &victim])?;
        run.expect("the thief is not ready", |_| impostor.readiness() != Some(true)).map(drop)
    })?;
    let dead = run.inject(Fault::Kill(vec![victim.clone()]))?;
    run.abandon(&victim)?;
    run.heal(dead)?;
    run.request(&["disk", "replace", &format!("{victim}/d0")])?;
    run.request(&["node", "remove", &victim])?;
    // The thief goes on knocking until the cluster is removed.
    run.settle().map(drop)
}

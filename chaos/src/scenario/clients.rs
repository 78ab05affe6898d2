//! Chaos scenarios in which requests are interrupted at a chosen step, or clients overload the cluster.

use crate::cluster::Role;
use crate::driver::founding::Shape;
use crate::error::{Error, Result};
use crate::fault::Fault;
use crate::http;
use crate::run::{Held, Run};
use crate::s3::{Request, Silence, answer_on};
use crate::workload::{Load, PART_BYTES};
use plinth_history::Verb;
use rand::RngExt;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// More than one stripe, so that a part of the object is on the disks before the rest is sent.
const STRIPES_BYTES: u32 = 13 << 20;
/// At one crash.
const CRASHED_PUTS: usize = 200;
const SLOW_CONNECTIONS: usize = 300;

/// Kills the first gateway when a PUT over an older object has sent all but `unsent` bytes, after `delay` seconds.
/// A partition, `halt`, holds the PUT at a step inside the gateway. Returns whether it has taken effect.
fn cut_put(run: &mut Run, key: &str, (size, unsent): (u32, u32), delay: f64, halt: Option<Fault>) -> Result<bool> {
    let (mut client, gateway) = (run.client(), run.cluster.of_role(Role::Gateway).remove(0));
    client.s3.move_to(0);
    run.promise("an object is written", |_| client.put(key, 5000))?;
    client.s3.move_to(0);
    let (request, input) = client.draft(key, size, None);
    let halt = halt.map(|fault| run.inject(fault)).transpose()?;
    let begun = client.begin(Verb::Put, key, input);
    let stream = client.s3.begin(&request, unsent as usize)?;
    run.hold(delay)?;
    let dead = run.inject(Fault::Kill(vec![gateway]))?;
    let answer = answer_on(stream).map_err(|silence| match unsent {
        0 => silence,
        // A body that never was whole must have no effect.
        _ => Silence::NotSent(format!("{unsent} bytes were never sent")),
    });
    let outcome = run.recorder.add(begun, &answer).outcome;
    let found = run.promise("the key is read by another gateway", |_| client.get(key))?;
    let which = if found.size == Some(size.into()) { "new" } else { "old" };
    run.note(format!("PUT of {size} bytes, {unsent} not sent: {outcome:?}; the key holds the {which} object"));
    halt.map(|halt| run.heal(halt)).transpose()?;
    run.heal(dead)?;
    run.recover().map(|_| which == "new")
}

/// Repeats a PUT with its client token at another gateway, after the key was overwritten. That must change nothing.
fn repeat_put(run: &mut Run, key: &str) -> Result<()> {
    let mut client = run.client();
    let put = client.draft(key, 20_000, Some(&key.replace('/', "-")));
    client.s3.move_to(0);
    run.promise("an object is written", |_| client.send(key, &put).then_some(()))?;
    let dead = run.inject(Fault::Kill(run.cluster.of_role(Role::Gateway)[..1].to_vec()))?;
    run.promise("the object is overwritten", |_| client.put(key, 5000))?;
    run.promise("the first PUT is answered again", |_| client.send(key, &put).then_some(()))?;
    run.promise("the key is read", |_| client.get(key))?;
    run.heal(dead)?;
    run.recover().map(drop)
}

/// Kills the first gateway shortly after a step of an upload in two parts has begun.
fn cut_upload(run: &mut Run, key: &str, step: usize, delay: f64) -> Result<()> {
    let (mut client, gateway) = (run.client(), run.cluster.of_role(Role::Gateway).remove(0));
    let (tell, told) = std::sync::mpsc::channel();
    client.s3.move_to(0);
    let (dead, done) = std::thread::scope(|scope| {
        let client = &mut client;
        let before = move |now| tell.send(now).unwrap_or_default();
        let upload = scope.spawn(move || client.put_parts(key, PART_BYTES as u32 + 100_000, before));
        told.iter().find(|now| *now == step);
        let dead = run.hold(delay).and_then(|()| run.inject(Fault::Kill(vec![gateway])));
        (dead, upload.join().is_ok_and(|done| done.is_some()))
    });
    let dead = dead?;
    let status = run.promise("the key is read by another gateway", |_| client.get(key)?.status)?;
    let name = ["its creation", "part 1", "part 2", "its completion"][step];
    run.note(format!("upload cut in {name}: {}acknowledged; GET gives {status}", if done { "" } else { "not " }));
    run.heal(dead)?;
    run.recover().map(drop)
}

pub(super) fn gateway_crashes(run: &mut Run) -> Result<()> {
    let [meta, storage, mut gateway] = [Role::Meta, Role::Storage, Role::Gateway].map(|role| run.cluster.of_role(role));
    gateway.truncate(1);
    // Where a node has several roles, a partition would hit them all.
    let is_alone = run.cluster.nodes.iter().all(|node| node.roles.len() == 1);
    let halt = |from: &[String], to: &[String]| is_alone.then(|| Fault::Partition(from.to_vec(), to.to_vec(), false));
    let mut round = 0;
    while run.goes_on(round, 15) {
        // About as long as a write takes here, so that some cuts come before its commit and some after.
        let usual = run.healthy().stored_puts().latency_ms(0.5).unwrap_or(10.0) / 1e3;
        let (key, soon) = (format!("cut/{round}"), usual * run.rng.random_range(0.4..1.2));
        let mut put = |bytes, delay, halt| cut_put(run, &key, bytes, delay, halt).map(drop);
        match round % 15 {
            0 => put((300_000, 300_000), 0.1, None)?,
            1 => put((300_000, 1), 0.2, None)?,
            2 => put((STRIPES_BYTES, 1), 0.5, None)?,
            3 => put((STRIPES_BYTES, 0), soon, None)?,
            4 => put((100, 0), soon, None)?,
            5 => put((300_000, 0), soon, None)?,
            // Some fragments are durable; all are, and the commit is not sent; the commit is, and its answer is lost.
            6 => put((20_000, 0), 0.3, halt(&gateway, &storage[..storage.len() / 2]))?,
            7 => put((20_000, 0), 0.3, halt(&gateway, &meta))?,
            8 => run.try_until("a gateway has died after its commit", |run, attempt| {
                cut_put(run, &key, (20_000, 0), 0.3 * f64::from(attempt), halt(&meta, &gateway))
            })?,
            9 => repeat_put(run, &format!("token/{round}"))?,
            step @ 10..14 => cut_upload(run, &key, step - 10, 0.0)?,
            _ => cut_upload(run, &key, 3, soon)?,
        }
        round += 1;
    }
    Ok(())
}

pub(super) fn short_days(shape: &mut Shape) {
    (shape.loopback, shape.retention_seconds) = (true, 3);
    shape.set("TEST__GARBAGE_DAY_SECONDS", 1);
}

/// Kills the first gateway while PUTs have stored their fragments, and wait for metadata nodes that never read them.
fn crash_puts(run: &mut Run, round: usize) -> Result<()> {
    let (mut client, mut dying) = (run.client(), run.cluster.of_role(Role::Meta));
    client.s3.move_to(0);
    run.promise("an object is written", |_| client.put("first", 5000))?;
    client.s3.move_to(0);
    let paused: Vec<Held> = dying.iter().map(|voter| run.inject(Fault::Pause(voter.clone()))).collect::<Result<_>>()?;
    let mut streams = Vec::new();
    for key in (0..CRASHED_PUTS).map(|index| format!("crashed/{round}/{index}")) {
        let (request, input) = client.draft(&key, 5000, None);
        streams.push((client.begin(Verb::Put, &key, input), client.s3.begin(&request, 0)?));
    }
    run.hold(1.0)?;
    dying.push(run.cluster.of_role(Role::Gateway).remove(0));
    let dead = run.inject(Fault::Kill(dying))?;
    for (begun, stream) in streams {
        run.recorder.add(begun, &answer_on(stream));
    }
    paused.into_iter().try_for_each(|held| run.dismiss(held))?;
    run.heal(dead)?;
    run.all_ready().map(drop)
}

pub(super) fn crashed_uploads(run: &mut Run) -> Result<()> {
    run.pause_load();
    (0..1000 / CRASHED_PUTS).try_for_each(|round| crash_puts(run, round))?;
    // Its first stripe is stored now, and is condemned and destroyed with the others.
    let mut client = run.client();
    let (request, input) = client.draft("late", STRIPES_BYTES, None);
    let (begun, mut late) = (client.begin(Verb::Put, "late", input), client.s3.begin(&request, 1)?);
    let (since, mut condemned) = (run.now(), 0);
    let destroyed = run.expect("nothing is left of the failed uploads", |run| {
        let Ok(census) = run.operator.ask(&["census", "run", "--wait", "--any-orphans"]) else { return false };
        condemned += census["condemned"].as_u64().unwrap_or(0);
        let left = [&census["orphans"]["fragments"], &census["unpublished"]["fragments"], &census["deleted"]];
        left.iter().all(|fragments| fragments.as_u64() == Some(0))
    })?;
    if condemned < CRASHED_PUTS as u64 {
        return Err(Error::Unproved(format!("the crashes have left only {condemned} stripes")));
    }
    let measured = format!("{condemned} stripes condemned, none left after {:.0} s", destroyed - since);
    run.measure("1,000 crashed PUTs, with days of 1 s", measured, "none left", Some(true));
    let _ = late.write_all(&request.body[request.body.len() - 1..]);
    let outcome = run.recorder.add(begun, &answer_on(late)).outcome;
    run.note(format!("a PUT that ends after its first stripe was destroyed: {outcome:?}"));
    run.start_load()
}

fn move_leaders(run: &mut Run) -> Result<()> {
    let mut round = 0;
    while run.goes_on(round, 4) {
        let leader = vec![run.leader()?.0];
        run.suffer(if round % 2 == 0 { Fault::Stop(leader) } else { Fault::Kill(leader) }, 2.0)?;
        run.recover()?;
        run.hold(1.0)?;
        round += 1;
    }
    Ok(())
}

pub(super) fn list_race(run: &mut Run) -> Result<()> {
    let (mut client, ends, clients) = (run.client(), AtomicBool::new(false), run.options.load.clients);
    let (moved, listings) = std::thread::scope(|scope| {
        let lister = scope.spawn(|| {
            let owners = (0..clients).cycle().take_while(|_| !ends.load(Ordering::Relaxed));
            let listed = owners.filter_map(|owner| {
                std::thread::sleep(Duration::from_millis(100));
                client.list(&format!("own/{owner}/"), 10)
            });
            listed.count()
        });
        let moved = move_leaders(run);
        ends.store(true, Ordering::Relaxed);
        (moved, lister.join().unwrap_or(0))
    });
    moved?;
    if listings == 0 {
        return Err(Error::Unproved("no listing came to its end".into()));
    }
    run.note(format!("{listings} listings in pages of 10 keys"));
    Ok(())
}

pub(super) fn overload(run: &mut Run) -> Result<()> {
    let usual = run.options.load.clone();
    let load = Load { clients: 5 * usual.clients, rate: u32::MAX, keys: 6 * usual.keys, ..usual };
    let (since, until) = run.during(format!("{} more clients", load.clients), |run| {
        let _crowd = run.more_load(&load)?;
        run.hold(run.share(1))
    })?;
    let (healthy, during) = (run.healthy(), run.requests().begun(since, until));
    if during.latency_ms(0.5) <= healthy.latency_ms(0.5) {
        return Err(Error::Unproved("requests were no slower with more clients".into()));
    }
    let rate = during.succeeded() as f64 / (until - since);
    run.see(&format!("requests are slower, at {rate:.0} a second"), |_| true)?;
    let usual_ms = healthy.latency_ms(0.5).unwrap_or(0.0);
    let normal =
        run.expect("for 2 s no request has failed, and the median is at most three times the usual", |run| {
            let recent = run.requests().that(|one| one.began > until && one.ended > run.now() - 2.0);
            let is_quick = recent.latency_ms(0.5).is_some_and(|ms| ms <= 3.0 * usual_ms);
            run.now() > until + 2.0 && is_quick && recent.succeeded() == recent.0.len()
        })?;
    run.measure_times("overload ended, until service is normal", &[normal - until - 2.0], Some(30.0));
    Ok(())
}

/// Whether the gateway has closed a connection, with an answer or without.
fn is_closed(mut stream: &TcpStream) -> bool {
    loop {
        match stream.read(&mut [0; 4096]) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() != ErrorKind::WouldBlock,
        }
    }
}

pub(super) fn slowloris(run: &mut Run) -> Result<()> {
    let (since, until) = run.during(format!("{SLOW_CONNECTIONS} requests that never end"), besiege)?;
    run.measure_times("slow clients, until all are dropped", &[until - since], None);
    run.measure_p99("slow clients, p99 of the others' PUT", crate::figures::Requests::stored_puts, (since, until), 2.0);
    Ok(())
}

fn besiege(run: &mut Run) -> Result<()> {
    let (mut client, mut slow) = (run.client(), Vec::new());
    client.s3.move_to(0);
    let address = client.s3.address().to_string();
    for index in 0..SLOW_CONNECTIONS {
        let head = client.s3.head(&client.request("PUT", &format!("slow/{index}")).body(vec![0; 100_000]));
        let mut stream = http::connect(&address, run.patience())?;
        // Nothing, half a head, or a head and one byte of its body.
        stream.write_all(&(head.clone() + "x").as_bytes()[..[0, head.len() / 2, head.len() + 1][index % 3]])?;
        stream.set_nonblocking(true)?;
        slow.push(stream);
    }
    run.see("the gateway holds the connections", |_| !slow.iter().all(is_closed))?;
    let bucket = format!("/{}", run.recorder.bucket);
    let laughs = r#"<!DOCTYPE d [<!ENTITY a "aaaaaaaaaa"><!ENTITY b "&a;&a;&a;&a;&a;">]><Tagging>&b;</Tagging>"#;
    let streamed =
        client.request("PUT", "slow/chunk").header("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER");
    for (what, request) in [
        ("a head of 1 MiB", Request::new("GET", &bucket).header("x-padding", "x".repeat(1 << 20))),
        ("two lengths", client.request("PUT", "slow/lengths").header("content-length", 7).body("abc")),
        ("a length and chunks", client.request("PUT", "slow/both").header("transfer-encoding", "chunked").body("abc")),
        (
            "a chunk that lies",
            streamed.header("x-amz-decoded-content-length", 3).body("ffffffffff\r\nabc\r\n0\r\n\r\n"),
        ),
        ("a date of long ago", Request::new("GET", &bucket).header("x-amz-date", "20200101T000000Z")),
        ("XML entities", Request::new("PUT", &bucket).query("tagging", "").body(laughs)),
        ("deep XML", Request::new("PUT", &bucket).query("tagging", "").body("<a>".repeat(10_000))),
    ] {
        client.s3.move_to(0);
        match client.s3.attempt(&request).map(|answer| answer.status) {
            Ok(status @ ..400) => return Err(Error::Broken(format!("a request with {what} got {status}"))),
            Ok(status) => run.note(format!("a request with {what} got {status}")),
            Err(_) => run.note(format!("a request with {what} was dropped")),
        }
    }
    run.expect("the gateway has closed every slow connection", |_| slow.iter().all(is_closed)).map(drop)
}

//! Requests that are cut at a chosen step, and clients that ask too much.

use crate::body::Object;
use crate::cluster::Role;
use crate::error::{Error, Result};
use crate::fault::Fault;
use crate::http;
use crate::run::Run;
use crate::s3::{Request, Silence};
use crate::workload::{Load, PART_BYTES};
use plinth_history::Verb;
use rand::RngExt;
use std::io::{BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// More than one stripe, so that a part of the object is on the disks before the rest is sent.
const STRIPES_BYTES: u32 = 13 << 20;
const SLOW_CONNECTIONS: usize = 300;

/// Kills the first gateway when a PUT over an older object has sent all but `unsent` bytes, after `delay` seconds.
fn cut_put(run: &mut Run, key: &str, size: u32, unsent: u32, delay: f64) -> Result<()> {
    let (mut client, gateway) = (run.client(), run.cluster.of_role(Role::Gateway).remove(0));
    run.promise("an object is written", |_| client.put(key, 5000))?;
    client.s3.move_to(0);
    let request = client.request("PUT", key).body(client.body(size));
    let begun = client.begin(Verb::Put, key, Object::of(&request.body).input());
    let mut stream = http::connect(client.s3.address(), run.patience())?;
    let sent = [client.s3.head(&request).as_bytes(), &request.body[..(size - unsent) as usize]].concat();
    let was_sent = stream.write_all(&sent).is_ok();
    run.hold(delay)?;
    let dead = run.inject(Fault::Kill(vec![gateway]))?;
    let answer = http::read_answer(&mut BufReader::new(stream), false).map_err(|error| match unsent {
        0 => Silence::Lost(error.to_string()),
        // A body that never was whole must have no effect.
        _ => Silence::NotSent(format!("{unsent} bytes were never sent")),
    });
    let outcome = run.recorder.add(begun, &answer).outcome;
    let found = run.promise("the key is read by another gateway", |_| client.get(key))?;
    let which = if found.size == Some(size.into()) { "new" } else { "old" };
    let early = if was_sent { "" } else { ", refused early" };
    run.note(format!("PUT of {size} bytes, {unsent} not sent{early}: {outcome:?}; the key holds the {which} object"));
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
    let mut round = 0;
    while run.goes_on(round, 12) {
        // About as long as a write takes here, so that some cuts come before its commit and some after.
        let usual = run.healthy().stored_puts().latency_ms(0.5).unwrap_or(10.0) / 1e3;
        let (key, soon) = (format!("cut/{round}"), usual * run.rng.random_range(0.4..1.2));
        match round % 12 {
            0 => cut_put(run, &key, 300_000, 300_000, 0.1)?,
            1 => cut_put(run, &key, 300_000, 1, 0.2)?,
            2 => cut_put(run, &key, STRIPES_BYTES, 1, 0.5)?,
            3 => cut_put(run, &key, STRIPES_BYTES, 0, soon)?,
            4 => cut_put(run, &key, 300_000, 0, 0.0)?,
            5 => cut_put(run, &key, 300_000, 0, soon)?,
            6 => cut_put(run, &key, 100, 0, soon)?,
            step @ 7..11 => cut_upload(run, &key, step - 7, 0.0)?,
            _ => cut_upload(run, &key, 3, soon)?,
        }
        round += 1;
    }
    Ok(())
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
    let (since, crowd) = (run.now(), run.more_load(&load)?);
    run.report.faults.push(crate::report::Span {
        what: format!("{} more clients", load.clients),
        began: since,
        ended: f64::MAX,
    });
    run.hold(run.share(1))?;
    drop(crowd);
    let until = run.now();
    run.report.faults.iter_mut().for_each(|span| span.ended = until);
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
    let (mut client, since, mut slow) = (run.client(), run.now(), Vec::new());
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
    let what = format!("{SLOW_CONNECTIONS} requests that never end");
    run.report.faults.push(crate::report::Span { what, began: since, ended: f64::MAX });
    run.see("the gateway holds the connections", |_| !slow.iter().all(is_closed))?;
    let bucket = format!("/{}", run.recorder.bucket);
    let laughs = r#"<!DOCTYPE d [<!ENTITY a "aaaaaaaaaa"><!ENTITY b "&a;&a;&a;&a;&a;">]><Tagging>&b;</Tagging>"#;
    for (what, request) in [
        ("a head of 1 MiB", Request::new("GET", &bucket).header("x-padding", "x".repeat(1 << 20))),
        ("two lengths", client.request("PUT", "slow/lengths").header("content-length", 7).body("abc")),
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
    let until = run.expect("the gateway has closed every slow connection", |_| slow.iter().all(is_closed))?;
    run.report.faults.iter_mut().for_each(|span| span.ended = until);
    run.measure_times("slow clients, until all are dropped", &[until - since], None);
    run.measure_p99("slow clients, p99 of the others' PUT", crate::measure::Requests::stored_puts, (since, until), 2.0);
    Ok(())
}

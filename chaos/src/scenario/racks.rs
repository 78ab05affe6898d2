//! The chaos scenario in which whole racks fail, each with three fragments of every stripe.

use crate::driver::founding::Shape;
use crate::error::{Error, Result};
use crate::fault::Fault;
use crate::run::Run;

const RACKS: u32 = 3;
/// How long after a rack's death requests may still fail, in seconds.
const NOTICED_WITHIN_SECONDS: f64 = 10.0;
/// How long requests are watched after that, in seconds.
const WATCHED_SECONDS: f64 = 8.0;
/// Objects that are written during each outage, and their size: each fills all five data fragments of a stripe.
const LARGE_COUNT: usize = 12;
const LARGE_BYTES: u32 = 2_000_000;

pub(super) fn three_racks(shape: &mut Shape) {
    shape.storage = 3 * RACKS;
    shape.racks = Some((RACKS, "5+4".into()));
}

/// Returns the voter and the storage nodes of a rack. The gateways stay, as a load balancer would lead the clients to them.
fn nodes_of(rack: u32) -> Vec<String> {
    (0..3).map(|turn| format!("s{}", rack + turn * RACKS)).chain([format!("m{rack}")]).collect()
}

fn narrow_objects(run: &Run) -> Option<u64> {
    run.operator.status().ok()?["narrow_objects"].as_u64()
}

pub(super) fn racks_in_turn(run: &mut Run) -> Result<()> {
    for rack in [1, 2] {
        let dark = run.inject(Fault::Kill(nodes_of(rack)))?;
        run.hold(NOTICED_WITHIN_SECONDS)?;
        let noticed = run.now();
        let mut client = run.client();
        let refused = (0..LARGE_COUNT).filter(|at| client.put(&format!("rack{rack}/{at}"), LARGE_BYTES).is_none());
        let refused = refused.count();
        run.hold(WATCHED_SECONDS)?;
        let requests = run.requests().begun(noticed, run.now());
        let failed = refused + requests.0.len() - requests.succeeded();
        run.measure(&format!("requests without rack{rack}"), requests.success_text(), "100 %", Some(failed == 0));
        if failed > 0 {
            return Err(Error::Broken(format!("{failed} requests fail although only rack{rack} is down")));
        }
        run.see("objects have narrow stripes", |run| narrow_objects(run) >= Some(LARGE_COUNT as u64))?;
        // The second round reads what was written without the first rack, before it is widened.
        let keys = run.read_back()?;
        run.note(format!("{keys} keys are read without rack{rack}"));
        run.heal(dark)?;
        run.all_ready()?;
    }
    let back = run.now();
    let widened = run.expect("all stripes are widened", |run| narrow_objects(run) == Some(0))?;
    run.measure_times("the racks are back, until all stripes are widened", &[widened - back], Some(120.0));
    Ok(())
}

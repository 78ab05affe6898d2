//! `plinth site pair` and `unpair`.

use super::answers::{SiteStatus, SiteUnpair};
use super::requests::{PairSide, PairSite};
use super::{moves, status};
use crate::cluster::feature::require;
use crate::iam::calls::invalid;
use crate::keys::secrets::wrapping_key;
use crate::operator::{Operator, deadline, refused};
use crate::report::Report;
use plinth_diagnostics::error::{Error, file_error};
use plinth_diagnostics::wording::count_text;
use plinth_iam::secret::draw_access_key;
use plinth_local::files;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{CreateJob, IamCommand, JobCommand, JobKind, Outcome};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::replication::ReplicationChange;
use plinth_protocol::sharing::{check_place, is_place_name};
use plinth_protocol::site::{PEER_BYTES_MAX, Position, SITE_ACCESS_KEY, SITE_ACCOUNTS_MAX, SiteRole, SiteRow};
use plinth_protocol::{Failure, GROUP_SYSTEM};
use plinth_remote::{Remote, Settings};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use zeroize::Zeroizing;

/// The lengths of a pair's secret, in bytes.
const SECRET_BYTES: RangeInclusive<usize> = 40..=128;

/// How often `unpair` looks at the buckets that a gateway has yet to open.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Checks a request, and returns the certificates of the peer's CAs.
fn check(request: &PairSite) -> Result<Option<String>, Error> {
    if !is_place_name(&request.peer) || request.peer.len() > PEER_BYTES_MAX {
        return Err(invalid(format!("a site's name has 1 to {PEER_BYTES_MAX} letters, digits, - and _")));
    }
    if request.account.len() > SITE_ACCOUNTS_MAX || request.account.iter().any(|name| name.starts_with('_')) {
        return Err(invalid(format!("a pair has at most {SITE_ACCOUNTS_MAX} accounts, and none that begins with _")));
    }
    request.account.iter().try_for_each(|name| crate::iam::accounts::check_name(name))?;
    request.place.as_deref().map(check_place).transpose().map_err(invalid)?;
    let file = request.ca_certificate.as_deref();
    let ca_pem = file.map(|file| files::read_text(file).map_err(|error| file_error(file, error))).transpose()?;
    let settings = Settings { ca_pem, ..Settings::new(&request.url, SITE_ACCESS_KEY, "unused") };
    Remote::open(&settings, Arc::new(|| 0)).map_err(|error| invalid(error.to_string()))?;
    Ok(settings.ca_pem)
}

/// Reads the pair's secret from its file. At a standby, a random secret is first written to the file if the file does
/// not exist.
fn secret(request: &PairSite) -> Result<Zeroizing<String>, Error> {
    let file = &request.secret_file;
    if !files::exists(file) {
        if request.side == PairSide::Source {
            return Err(invalid(format!("there is no {}: pair the standby first, which makes it", file.display())));
        }
        let drawn = Zeroizing::new(draw_access_key().secret);
        files::write_secret_once(file, drawn.as_bytes()).map_err(|error| file_error(file, error))?;
    }
    let secret = files::read_access_secret(file).map_err(|error| file_error(file, error))?;
    match SECRET_BYTES.contains(&secret.len()) {
        true => Ok(secret),
        false => {
            Err(invalid(format!("{} is not the file that plinth site pair has made at the standby", file.display())))
        }
    }
}

/// Makes this cluster one side of a pair, or changes its side's settings.
pub(crate) async fn pair(operator: &Operator, request: &PairSite) -> Result<Report<SiteStatus>, Error> {
    require(&operator.client.map(), Feature::Sites)?;
    let ca_pem = check(request)?;
    let secret = secret(request)?;
    let is_home = request.side == PairSide::Source;
    let wrapped_secret = wrapping_key(operator).await?.wrap(&secret).map_err(Failure::from)?.into();
    let row = SiteRow {
        peer: request.peer.clone(),
        url: request.url.clone(),
        ca_pem,
        place: request.place.clone(),
        accounts: BTreeSet::from_iter(request.account.iter().cloned()).into_iter().collect(),
        wrapped_secret,
        is_home,
        position: Position::first(if is_home { SiteRole::Active } else { SiteRole::Standby }),
        paired_s: 0,
    };
    operator.change(IamCommand::PairSite(Box::new(row)).into()).await?;
    let peer = &request.peer;
    let file = request.secret_file.display();
    let text = match is_home {
        true => {
            format!("Paired with {peer}. Once plinth site status shows no error, delete {file} at both sites.\n")
        }
        false => format!("Paired with {peer}. Take {file} there, and run plinth site pair with --as source.\n"),
    };
    Ok(Report { text, ..status::show(operator, false).await? })
}

/// Waits until no bucket has the mark of a return. A resync job judges the unsent changes of such buckets a last time, and
/// lets them leave the pair.
async fn await_returns(operator: &Operator) -> Result<(), Error> {
    let end = deadline();
    loop {
        let is_marked = |row: &BucketRow| row.state == BucketState::Active && row.rules().rewind.is_some();
        let Some(row) = operator.client.all_buckets(None).find(is_marked).await? else { return Ok(()) };
        if Instant::now() >= end {
            return Err(moves::still_judged("the cluster is not paired", &row.name));
        }
        let reason = "the pair has ended".into();
        let job = CreateJob { kind: JobKind::Resync, by: "an operator".into(), reason, idle_ms: None, cursor: None };
        // The job is refused while another one runs.
        operator.client.mutate(GROUP_SYSTEM, JobCommand::CreateJob(job).into(), None, deadline()).await?;
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Ends this cluster's side of its pair. Its buckets keep their versions, and take writes.
pub(crate) async fn unpair(operator: &Operator, peer: &str) -> Result<Report<SiteUnpair>, Error> {
    // The pair may already be gone because an earlier run was interrupted. The buckets must still leave it then.
    if let Some(site) = operator.client.site(false).await?.site {
        if site.peer != peer {
            return Err(invalid(format!("the other site is {}. Nothing was changed", site.peer)));
        }
        let way_out =
            "Then repeat this command. To end the pair all the same, first run: plinth site failover --incomplete";
        // A conflict concerns only the standby's tables.
        if !site.position.role.leads() {
            moves::check_no_conflict(operator, &status::paired(operator).await?.1, way_out).await?;
        }
        operator.change(IamCommand::UnpairSite.into()).await?;
    }
    let rows = operator.client.all_buckets(None).filter(|row| row.rules().site_rule().is_some()).await?;
    for row in rows.iter().filter(|row| row.rules().rewind.is_none()) {
        let leave = BucketChange::Replication(ReplicationChange::Leave);
        if let Outcome::Refused(refusal) = operator.client.configure_bucket(row, leave).await? {
            return Err(refused(&refusal));
        }
    }
    await_returns(operator).await?;
    let buckets = rows.len() as u64;
    let text =
        format!("The cluster is not paired, and takes writes. {} left the pair.\n", count_text(buckets, "bucket"));
    Ok(Report::done(SiteUnpair { buckets }, text))
}

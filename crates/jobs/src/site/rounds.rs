//! The loop in which the first gateway calls the other site.
//!
//! In each *round*, the gateway learns the peer's position, changes its own site's role if that position requires it,
//! and otherwise does the work of the current role. A site learns that position only from the responses to its own
//! calls. An incoming call never changes its role.
//!
//! Every step of a round is safe to repeat, so a crash at any point only causes a delay.

use super::following::Follower;
use super::leading::Leader;
use super::peer::Peer;
use super::rewind::{self, Contact, Memory, Rewinder};
use plinth_client::Client;
use plinth_protocol::meta::IamCommand;
use plinth_protocol::site::calls::{Greeting, SiteCall};
use plinth_protocol::site::state::{SiteProgress, SiteReport, SiteState, nobody_writes};
use plinth_protocol::site::{MoveSite, Position, SiteRole, SiteRow};
use plinth_protocol::text::REASON_BYTES_MAX;
use plinth_protocol::{Failure, FailureCause, FailureKind};
use std::time::Duration;

/// Pause between two rounds.
const ROUND_EVERY: Duration = Duration::from_secs(2);
/// The shorter pause while a failback has stopped the writes, or while work is left over.
const SHORT_ROUND_EVERY: Duration = Duration::from_millis(250);
/// How long a site yields to a claim without a deadline. Older releases send such claims. After that, the site becomes
/// active and reads the peer's position again.
const YIELD_MS_DEFAULT: u64 = 2 * 60 * 1000;
/// How much longer a site yields than the claim lasts. The claim then usually lapses first, so the site does not yield
/// to the same claim twice.
const YIELD_SLACK_MS: u64 = 1000;

struct Rounds<'a> {
    peer: &'a Peer<'a>,
    leader: Leader,
    follower: Follower,
    rewinder: Rewinder,
    /// The lifecycle rules with which this site was emptying deleted buckets as a standby have all been removed.
    has_stopped_emptying: bool,
}

/// Stops claiming or yielding when the deadline has passed. That needs neither a response from the peer nor an
/// operator.
pub(super) async fn keep_deadline(client: &Client, site: &SiteRow) {
    loop {
        tokio::time::sleep(SHORT_ROUND_EVERY).await;
        if client.checks_site_keys()
            && let Some(to) = site.position.after_deadline(client.system_ms())
            && client.change_site(IamCommand::FollowSite(MoveSite { from: site.position, to })).await.is_ok()
        {
            tracing::warn!(event = "site_claim_lapsed", name = site.peer, "the writes have not moved in time");
        }
    }
}

/// Runs rounds whenever this gateway is the first one, until the future is dropped.
pub(super) async fn run<'a>(peer: &'a Peer<'a>, memory: &mut Memory) {
    let mut rounds = Rounds {
        peer,
        leader: Leader::default(),
        follower: Follower::default(),
        rewinder: Rewinder::default(),
        has_stopped_emptying: false,
    };
    let role = peer.site.position.role;
    loop {
        let mut has_more = false;
        if peer.is_first_gateway() {
            match rounds.round(memory).await {
                Ok(more) => has_more = more,
                Err(failure) => {
                    tracing::warn!(event = "site_waits", name = peer.site.peer, %failure, "no exchange with the other site");
                    // A standby gets its progress from the active site. It stores an error of its own only if neither
                    // site accepts writes.
                    if role.leads() || stops_writes(&failure) {
                        report_error(peer.client, &failure).await;
                    }
                }
            }
        } else {
            rounds.leader = Leader::default();
            rounds.follower = Follower::default();
            rounds.rewinder = Rewinder::default();
            *memory = Memory::default();
        }
        let is_moving = matches!(peer.site.position.shown().role, SiteRole::Yielding | SiteRole::Claiming);
        let pause = if has_more || is_moving { SHORT_ROUND_EVERY } else { ROUND_EVERY };
        tokio::time::sleep(pause).await;
    }
}

async fn report_error(client: &Client, failure: &Failure) {
    if let Ok(view) = client.site(false).await {
        let text = &failure.text[..failure.text.floor_char_boundary(REASON_BYTES_MAX)];
        let progress =
            SiteProgress { error: Some(text.into()), are_writes_stopped: stops_writes(failure), ..view.state.progress };
        let _ = client.report_site(SiteReport::Progress(progress)).await;
    }
}

fn stops_writes(failure: &Failure) -> bool {
    failure.cause() == Some(FailureCause::NoSiteAcceptsWrites)
}

fn conflict(text: String) -> Failure {
    Failure::new(FailureKind::Conflict, text)
}

/// Fails if both sites are standbys, with a message that says how to make one of them active.
fn check_one_leads(site: &SiteRow, theirs: Position) -> Result<(), Failure> {
    if site.position.role != SiteRole::Standby || theirs.role != SiteRole::Standby {
        return Ok(());
    }
    // The site with the later generation has handed the writes over, so the other one has everything.
    let place = if site.position.generation < theirs.generation { "here".into() } else { format!("at {}", site.peer) };
    Err(nobody_writes(&format!(", because a failback was interrupted. Run {place}: plinth site failback")))
}

impl Rounds<'_> {
    /// Returns whether work is left that the next round should go on with soon.
    async fn round(&mut self, memory: &mut Memory) -> Result<bool, Failure> {
        let Peer { client, site, .. } = *self.peer;
        let own = site.position;
        let was_drained = self.leader.take_drained();
        // First do the steps that need no peer. Aligning the buckets also finishes a failover whose command was
        // interrupted.
        rewind::align_buckets(self.peer, memory).await?;
        if own.role.leads() && !self.has_stopped_emptying {
            for row in client.all_buckets(None).filter(|row| site.has(&row.owner)).await? {
                client.stop_emptying(&row).await?;
            }
            self.has_stopped_emptying = true;
        }
        let state = client.site(false).await?.state;
        let conflicts = self.rewinder.conflicts();
        let mut has_more = !own.role.leads() && self.follower.work_alone(self.peer, &state, conflicts).await?;

        // Learn the peer's position, and work out this site's next one.
        let greeting = self.greet(&state).await;
        let theirs = greeting.as_ref().ok().map(|greeting| greeting.position);
        let next = theirs.and_then(|theirs| own.next(theirs, was_drained, client.system_ms() / 1000));

        // A standby judges its unsent changes in every round, and before it takes the writes.
        if !own.role.leads() {
            let contact = match theirs {
                Some(theirs) if theirs.fence != own.fence => Contact::None,
                Some(_) if next.is_some_and(|to| to.role == SiteRole::Active) => Contact::HandsOver,
                Some(_) if own.fence == 0 && state.progress.buckets == 0 => Contact::NotJoined,
                Some(_) => Contact::Answers,
                None => Contact::None,
            };
            has_more |= self.rewinder.advance(self.peer, memory, contact).await?;
        }
        let greeting = greeting?;
        let theirs = greeting.position;
        if let Some(to) = next {
            self.move_to(to, &greeting).await?;
            // The pair's row has changed, so `serve` cancels this loop and starts a new one.
            return std::future::pending().await;
        }
        if !own.role.leads() {
            return check_one_leads(site, theirs).map(|()| has_more);
        }
        if !theirs.follows(own) {
            let text = format!("{} is {} in generation {}", site.peer, theirs.role.name(), theirs.generation);
            return Err(conflict(format!("{text}, and does not follow this site")));
        }
        self.leader.lead(self.peer, &greeting, &state.progress).await
    }

    /// Tells the peer this site's position and progress, and checks that the answer comes from the site that was paired.
    async fn greet(&self, state: &SiteState) -> Result<Greeting, Failure> {
        let Peer { client, site, .. } = *self.peer;
        let own = site.position.shown();
        let progress = if own.role.leads() { state.progress.clone() } else { SiteProgress::default() };
        let greeting: Greeting = self.peer.call(SiteCall::Hello((own, progress))).await?;
        // If the peer was rebuilt, it lacks what was sent to the old cluster, although this site's queues are empty.
        if state.peer_paired_s.is_some_and(|it| it != greeting.paired_s)
            || greeting.peer_paired_s.is_some_and(|it| it != site.paired_s)
        {
            return Err(conflict(format!(
                "one site was paired anew, and the other was not. Run plinth site unpair {} here, end the pair there too, and \
                 pair again",
                site.peer
            )));
        }
        if state.peer_paired_s.is_none() {
            // A mistyped URL may lead back to this site, which must not be remembered as the peer.
            if greeting.position == own {
                let text = format!("{} answers as {} too: check --url and --as", site.url, own.role.name());
                return Err(conflict(format!("{text}, and repeat plinth site pair")));
            }
            client.report_site(SiteReport::Met(greeting.paired_s)).await?;
        }
        self.peer.checks_keys.send_replace(Some(greeting.checks_keys && client.checks_site_keys()));
        Ok(greeting)
    }

    /// Commits a new position of this site.
    async fn move_to(&self, mut to: Position, greeting: &Greeting) -> Result<(), Failure> {
        let Peer { client, site, .. } = *self.peer;
        // The claiming site may be lost at any moment, so this one keeps the deadline too.
        if to.role == SiteRole::Yielding && client.checks_site_keys() {
            let wait_ms = greeting.claim_ms.unwrap_or(YIELD_MS_DEFAULT).saturating_add(YIELD_SLACK_MS);
            to.until_ms = Some(client.system_ms().saturating_add(wait_ms));
        }
        client.change_site(IamCommand::FollowSite(MoveSite { from: site.position, to })).await?;
        let role = to.role.name();
        tracing::warn!(
            event = "site_moved",
            name = site.peer,
            role,
            generation = to.generation,
            "this site has another role"
        );
        Ok(())
    }
}

//! The steps by which a cluster replaces its CA. The operator's command decides when the next one is safe.

use crate::machine::apply::refusal;
use plinth_protocol::NodeId;
use plinth_protocol::cluster::authorities::*;
use plinth_protocol::meta::{Refusal, RefusalKind};

fn conflict(text: &str) -> Refusal {
    refusal(RefusalKind::JobConflict, text)
}

/// Begins a replacement, also in the middle of another.
pub(super) fn begin(known: Option<Authorities>, begin: &BeginRotation) -> Result<Authorities, Refusal> {
    let founding = begin.founding.clone().map(|root| Generation { root, signers: Vec::new() });
    let step = RotationStep::Done;
    let first = founding.map(|current| Authorities {
        number: 0,
        step,
        current,
        outgoing: vec![],
        former: vec![],
        denied: vec![],
    });
    let mut all = known.or(first).ok_or_else(|| conflict("the founding CA is not named"))?;
    let next = &begin.next;
    // The founding CA has no signers, and its key is on the metadata nodes.
    let is_founding = all.generations().any(|it| it.signers.is_empty() && it.root == next.root);
    let serials: Vec<u128> = next.signers.iter().map(|row| row.serial).collect();
    if is_founding || all.refuses(Some(next.root.fingerprint), &serials) {
        return Err(conflict("this root or one of these signers was removed, and is never trusted again"));
    }
    let last = std::mem::replace(&mut all.current, next.clone());
    match all.step {
        _ if all.outgoing.len() >= OUTGOING_MAX => return Err(conflict("finish the replacement that has begun first")),
        // Not all nodes trust it, so it must not sign.
        RotationStep::Trusting => all.outgoing.insert(0, last),
        // Its old roots must not be trusted again.
        RotationStep::Leaving => return Err(conflict("finish the replacement that has begun first")),
        _ => all.outgoing.push(last),
    }
    Ok(Authorities { number: all.number + 1, step: RotationStep::Trusting, ..all })
}

/// Begins a replacement by the same signers without one.
pub(super) fn deny(known: Option<Authorities>, node: NodeId) -> Result<Authorities, Refusal> {
    let mut next =
        known.as_ref().ok_or_else(|| conflict("the founding CA has no signers: replace it"))?.current.clone();
    let before = next.signers.len();
    next.signers.retain(|row| row.node != node);
    match next.signers.len() {
        left if left == before => Err(refusal(RefusalKind::NoSuchAccess, "the node has no signer")),
        0 => Err(conflict("it is the last signer: have the root certify new ones")),
        _ => begin(known, &BeginRotation { next, founding: None }),
    }
}

/// Takes the step after the one of this number.
pub(super) fn advance(known: Option<Authorities>, number: u64, now_s: u64) -> Result<Authorities, Refusal> {
    let mut all = known.filter(|it| it.number == number).ok_or_else(|| conflict("the CAs have changed meanwhile"))?;
    all.step = match all.step {
        RotationStep::Trusting => RotationStep::Operators,
        RotationStep::Operators => RotationStep::Nodes,
        RotationStep::Nodes => RotationStep::Leaving,
        RotationStep::Leaving => RotationStep::Done,
        RotationStep::Done => return Err(conflict("no replacement has begun")),
    };
    if all.step == RotationStep::Done {
        for Generation { root, signers } in std::mem::take(&mut all.outgoing) {
            let removed = signers.iter().filter(|row| !all.current.has(Some(row.serial)));
            all.denied.extend(removed.map(|row| (row.serial, row.ends_s)));
            if root != all.current.root && !all.former.contains(&root) {
                all.former.push(root);
            }
        }
        all.denied.retain(|(_, ends_s)| *ends_s >= now_s);
        all.former.drain(..all.former.len().saturating_sub(FORMER_MAX));
    }
    Ok(Authorities { number: number + 1, ..all })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generation(root: u8, serials: &[u128]) -> Generation {
        let certificate = bytes::Bytes::new;
        let row = |serial: &u128| SignerRow {
            node: NodeId(*serial as u64),
            certificate: certificate(),
            serial: *serial,
            ends_s: 9,
        };
        Generation {
            root: RootRow { certificate: certificate(), fingerprint: [root; 32] },
            signers: serials.iter().map(row).collect(),
        }
    }

    fn begun(known: Option<Authorities>, root: u8, serials: &[u128]) -> Result<Authorities, Refusal> {
        begin(known, &BeginRotation { next: generation(root, serials), founding: Some(generation(0, &[]).root) })
    }

    fn next(all: Authorities) -> Authorities {
        advance(Some(all.clone()), all.number, 1).unwrap()
    }

    fn finished(all: Authorities) -> Authorities {
        next(next(next(next(all))))
    }

    #[test]
    fn nobody_is_shown_a_certificate_before_they_trust_its_root() {
        let (mut all, mut seen) = (begun(None, 1, &[1, 2]).unwrap(), Vec::new());
        loop {
            let roots: Vec<u8> = all.trusted().map(|root| root.fingerprint[0]).collect();
            seen.push((roots, all.is_due(None, false), all.is_due(None, true), all.refuses(Some([0; 32]), &[])));
            if all.step == RotationStep::Done {
                break;
            }
            assert!(advance(Some(all.clone()), all.number - 1, 1).is_err(), "a step is taken once");
            all = next(all);
        }
        let (both, new) = (|| vec![0, 1], || vec![1]);
        let wanted = [(both(), false, false, false), (both(), true, false, false), (both(), true, true, false)];
        assert_eq!(seen, [&wanted[..], &[(new(), true, true, false), (new(), true, true, true)]].concat());
        assert!(!all.is_due(Some(2), true) && begun(Some(all), 0, &[3]).is_err() && begun(None, 0, &[3]).is_err());
    }

    #[test]
    fn a_replacement_that_is_given_up_never_signs_and_ends_refused() {
        let all = begun(begun(None, 1, &[1]).ok(), 2, &[2]).unwrap();
        assert!(all.signing(true).signers.is_empty() && all.signing(false).signers.is_empty());
        let all = finished(all);
        assert!(all.refuses(Some([1; 32]), &[]) && all.refuses(None, &[1]) && !all.refuses(Some([2; 32]), &[2]));
    }

    #[test]
    fn denying_removes_one_signer_but_never_the_last() {
        let all = finished(deny(Some(finished(begun(None, 1, &[1, 2]).unwrap())), NodeId(1)).unwrap());
        assert!(all.refuses(Some([1; 32]), &[1]) && !all.refuses(Some([1; 32]), &[2]) && !all.is_due(Some(2), true));
        assert!(deny(Some(all.clone()), NodeId(2)).is_err() && begun(Some(all), 1, &[1]).is_err());
    }
}

//! Tests of the durability model, which computes the mean time to data loss.

use super::*;
use proptest::prelude::*;

const HOUR: Duration = Duration::from_secs(3600);

/// A large cluster of real disks.
fn assumptions(code: Code) -> Assumptions {
    Assumptions {
        code,
        groups: 10_000,
        disks: 100,
        domains: 20,
        failures_per_year: 0.015,
        notice: Duration::ZERO,
        rebuild: 24 * HOUR,
    }
}

fn is_near(found: f64, wanted: f64) -> bool {
    (found / wanted - 1.0).abs() < 1e-6
}

#[test]
fn one_parity_disk_gives_the_formula_of_gibson_and_patterson() {
    let (failures, window, n) = (0.02, 0.001, 8.0);
    let wanted = ((2.0 * n - 1.0) * failures + 1.0 / window) / (n * (n - 1.0) * failures * failures);
    let found = years_to_loss(8, 1, failures, window);
    assert!(is_near(found, wanted), "{found} instead of {wanted}");
    // Without parity the first failure is a loss.
    assert!(is_near(years_to_loss(4, 0, 0.02, 0.001), 12.5));
}

#[test]
fn codes_have_the_nines_that_they_are_chosen_for() {
    for (code, nines) in [(Code::new(4, 2), 8.8), (Code::new(8, 3), 11.9), (Code::new(10, 4), 15.4)] {
        let found = estimate(&assumptions(code)).unwrap().nines();
        assert!((found - nines).abs() < 0.05, "{code}: {found} instead of {nines}");
    }
}

#[test]
fn groups_on_the_same_disks_are_lost_together() {
    let few = Assumptions { disks: 6, domains: 6, groups: 120, ..assumptions(Code::new(3, 2)) };
    let found = estimate(&few).unwrap();
    // 20 sets of three disks, each lost with a rate of 3λ (λW)².
    let wanted = 20.0 * 3.0 * 0.015f64.powi(3) * (24.0 * 3600.0 / YEAR_SECONDS).powi(2);
    assert!((found.losses_per_year / wanted - 1.0).abs() < 0.001, "{found:?}, wanted {wanted}");
    assert!(found.losses_per_year < 120.0 * found.group_losses_per_year / 10.0);
    let many = Assumptions { disks: 2_000, domains: 200, ..few };
    let found = estimate(&many).unwrap();
    assert!(is_near(found.losses_per_year, 120.0 * found.group_losses_per_year), "{found:?}");
}

#[test]
fn senseless_assumptions_are_refused() {
    let sound = assumptions(Code::new(3, 2));
    for failures_per_year in [0.0, -0.1, 1.5, f64::NAN, f64::INFINITY] {
        let refused = estimate(&Assumptions { failures_per_year, ..sound });
        assert!(matches!(refused, Err(DurabilityError::FailureRate(_))), "{refused:?}");
    }
    for (groups, disks, domains) in [(0, 100, 20), (1, 4, 4), (1, 100, 4), (1, 5, 6)] {
        let refused = estimate(&Assumptions { groups, disks, domains, ..sound });
        assert!(matches!(refused, Err(DurabilityError::Spread { .. })), "{refused:?}");
    }
    for rebuild in [24 * 365 * 4 * HOUR, Duration::MAX] {
        let refused = estimate(&Assumptions { rebuild, ..sound });
        assert!(matches!(refused, Err(DurabilityError::Window { .. })), "{refused:?}");
    }
}

#[test]
fn rebuilding_takes_as_long_as_its_bytes() {
    assert_eq!(rebuild_time(1 << 40, 1 << 30), Duration::from_secs(1024));
    assert_eq!(rebuild_time(0, 0), Duration::ZERO);
    assert_eq!(rebuild_time(u64::MAX, 0), Duration::from_millis(u64::MAX));
}

prop_compose! {
    fn any_assumptions()(
        k in 1u8..=16, m in 0u8..=16, more_domains in 0u32..100, disks_each in 1u32..50, groups in 1u32..1_000_000,
        failures_per_year in 0.000_1f64..0.1, notice in 0u64..100_000, rebuild in 0u64..1_000_000,
    ) -> Assumptions {
        let code = Code::new(k, m);
        let domains = code.width() as u32 + more_domains;
        let (notice, rebuild) = (Duration::from_secs(notice), Duration::from_secs(rebuild));
        Assumptions { code, groups, disks: domains * disks_each, domains, failures_per_year, notice, rebuild }
    }
}

proptest! {
    #![proptest_config(plinth_tests::seed::cases(256))]

    #[test]
    fn whatever_is_worse_for_the_data_is_never_told_as_better(sound in any_assumptions()) {
        let found = estimate(&sound).unwrap();
        prop_assert!(found.group_losses_per_year >= 0.0 && found.group_losses_per_year.is_finite());
        prop_assert!(found.losses_per_year >= 0.0 && found.losses_per_year.is_finite());
        prop_assert!((0.0..=NINES_MAX).contains(&found.nines()), "{} nines", found.nines());
        let worse = [
            Assumptions { failures_per_year: sound.failures_per_year * 1.1, ..sound },
            Assumptions { rebuild: sound.rebuild + HOUR, ..sound },
            Assumptions { notice: sound.notice + HOUR, ..sound },
            Assumptions { groups: sound.groups + 1, ..sound },
        ];
        for other in worse {
            let worse = estimate(&other).unwrap();
            prop_assert!(worse.nines() <= found.nines(), "{other:?}: {worse:?}, before {found:?}");
            prop_assert!(worse.losses_per_year >= found.losses_per_year, "{other:?}: {worse:?}, before {found:?}");
        }
        if sound.code.m > 0 {
            let code = Code::new(sound.code.k + 1, sound.code.m - 1);
            let weaker = estimate(&Assumptions { code, ..sound }).unwrap();
            prop_assert!(weaker.nines() <= found.nines(), "{code}: {weaker:?}, before {found:?}");
        }
    }
}

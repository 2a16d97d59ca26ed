//! Tests plan generation and serialization.

use super::{Plan, Profile};

#[test]
fn plan_round_trips_through_json() {
    for profile in Profile::ALL {
        for seed in 1..=50 {
            let plan = profile.draw(seed, None);
            let json = serde_json::to_string(&plan).unwrap();
            assert_eq!(json.parse::<Plan>().unwrap(), plan, "{profile}, seed {seed}");
        }
    }
}

#[test]
fn plan_is_determined_by_the_seed() {
    assert_eq!(Profile::Mixed.draw(7, None), Profile::Mixed.draw(7, None));
    assert_ne!(Profile::Mixed.draw(7, None), Profile::Mixed.draw(8, None));
}

#[test]
fn plan_has_the_requested_number_of_voters() {
    for voters in 1..=7 {
        assert_eq!(Profile::Membership.draw(1, Some(voters)).voters, voters);
    }
}

#[test]
fn actions_are_sorted_by_time_and_within_the_fault_phase() {
    for profile in Profile::ALL {
        for seed in 1..=50 {
            let plan = profile.draw(seed, None);
            assert!(plan.actions.is_sorted_by_key(|planned| planned.at), "{profile}, seed {seed}");
            assert!(
                plan.actions.iter().all(|planned| planned.at <= plan.fault_phase),
                "{profile}, seed {seed}"
            );
        }
    }
}

#[test]
fn profile_names_parse_and_an_unknown_one_lists_the_valid_names() {
    for profile in Profile::ALL {
        assert_eq!(profile.name().parse(), Ok(*profile));
    }
    let error = "sunny".parse::<Profile>().unwrap_err().to_string();
    assert!(error.contains("mixed, bootstrap, membership"), "{error}");
}

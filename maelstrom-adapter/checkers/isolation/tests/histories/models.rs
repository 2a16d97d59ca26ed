//! Tests the hierarchy of consistency models.

use isolation::Model;

#[test]
fn model_names_round_trip() {
    for model in Model::all() {
        assert_eq!(model.to_string().parse(), Ok(model));
    }
    assert_eq!("PL-SI".parse(), Ok(Model::SnapshotIsolation));
    assert_eq!("Strict-Serializable".parse(), Ok(Model::StrictSerializable));
    let error = "linearizable".parse::<Model>().unwrap_err().to_string();
    assert!(
        error
            .starts_with("unknown transactional consistency model \"linearizable\"; expected one of read-un")
    );
}

#[test]
fn strict_serializable_includes_all_models() {
    assert_eq!(Model::all().count(), 25);
    for model in Model::all() {
        assert!(Model::StrictSerializable.includes(model), "{model}");
        assert!(model.includes(Model::ReadUncommitted), "{model}");
        assert_eq!(model.includes(Model::StrictSerializable), model == Model::StrictSerializable);
    }
    assert!(!Model::SnapshotIsolation.includes(Model::RepeatableRead));
    assert!(!Model::RepeatableRead.includes(Model::SnapshotIsolation));
}

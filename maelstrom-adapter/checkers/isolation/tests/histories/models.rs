//! Tests the hierarchy of consistency models.

use isolation::Model;

#[test]
fn models_are_known_by_their_names() {
    for model in Model::all() {
        assert_eq!(model.to_string().parse(), Ok(model));
    }
    assert_eq!("PL-SI".parse(), Ok(Model::SnapshotIsolation));
    assert_eq!("Strict-Serializable".parse(), Ok(Model::StrictSerializable));
    let error = "linearizable".parse::<Model>().unwrap_err().to_string();
    assert!(
        error.starts_with("\"linearizable\" is no consistency model of transactions; choose one of read-un")
    );
}

#[test]
fn the_strictest_model_includes_all() {
    assert_eq!(Model::all().count(), 25);
    for model in Model::all() {
        assert!(Model::StrictSerializable.includes(model), "{model}");
        assert!(model.includes(Model::ReadUncommitted), "{model}");
        assert_eq!(model.includes(Model::StrictSerializable), model == Model::StrictSerializable);
    }
    assert!(!Model::SnapshotIsolation.includes(Model::RepeatableRead));
    assert!(!Model::RepeatableRead.includes(Model::SnapshotIsolation));
}

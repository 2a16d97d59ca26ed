//! Tests servers that are interrupted while they rejoin their cluster.

use std::fs;

use super::*;
use crate::{logging, server::format_tests, storage::LocalFileSystem, transport::TcpOptions};

#[test]
fn a_start_goes_on_where_the_last_one_was_interrupted() {
    let files: Arc<dyn FileSystem> = Arc::new(LocalFileSystem);
    let startup = Startup::new(&TcpOptions::default(), None, Some(Duration::ZERO), &logging::discard());
    let names = ["identity", "log", "incarnations"];
    for moved in 0..=names.len() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let aside = path.join("damaged-1");
        let rejoin = Rejoin { files: &files, path, address: "a:1", named: &[], startup: &startup };
        names.iter().for_each(|name| fs::write(path.join(name), "old").unwrap());
        let former = Some(FormerIdentity { cluster: 7, node: 3 });
        let prepare = || rejoin.prepare(false);
        let members = vec!["b:1".to_owned(), "c:1".to_owned()];
        rejoin.write_decision(&Decision { aside: Some(1), members: members.clone(), former }).unwrap();
        fs::create_dir(&aside).unwrap();
        names[..moved].iter().for_each(|name| fs::rename(path.join(name), aside.join(name)).unwrap());

        // A program that does not use `rejoin_if_damaged` continues too.
        assert_eq!(prepare().unwrap(), Some((members.clone(), former)));
        assert!(names.iter().all(|name| aside.join(name).exists() && !path.join(name).exists()));
        fs::write(path.join("identity"), "new").unwrap();
        assert_eq!(prepare().unwrap(), Some((members, former)));
        assert_eq!(fs::read(path.join("identity")).unwrap(), b"new");
        rejoin.finish().unwrap();
        assert_eq!(prepare().unwrap(), None);
    }
}

#[test]
fn a_damaged_decision_is_made_again() {
    let files: Arc<dyn FileSystem> = Arc::new(LocalFileSystem);
    let startup = Startup::new(&TcpOptions::default(), None, Some(Duration::ZERO), &logging::discard());
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let named = ["127.0.0.1:1".to_owned()];
    let rejoin = Rejoin { files: &files, path, address: "a:1", named: &named, startup: &startup };
    for name in ["rejoining", "identity"] {
        fs::write(path.join(name), "damaged").unwrap();
    }
    let error = rejoin.prepare(false).unwrap_err();
    assert!(matches!(&error, ServerError::Damaged(file) if *file == path.join("rejoining")), "{error}");
    let error = rejoin.prepare(true).unwrap_err().to_string();
    assert!(error.contains("waited for 127.0.0.1:1"), "{error}");
    assert!(path.join("identity").exists(), "the others have not confirmed anything");
}

#[test]
fn files_of_every_version_can_be_read() {
    let former = Some(FormerIdentity { cluster: 7, node: 3 });
    let decision = Decision { aside: Some(1), members: vec!["b:1".to_owned()], former };
    format_tests::check(&["server-rejoining-1"], &[decision]);
}

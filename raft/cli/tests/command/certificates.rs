//! Tests against servers that authenticate with certificates.

use quorate::tcp::Tls;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

use super::*;

#[test]
fn cli_authenticates_with_a_certificate() {
    let data = tempfile::tempdir().unwrap();
    let path = |name: &str| data.path().join(name);
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    std::fs::write(path("authority"), params.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(params, key);
    for name in [Tls::SERVER, Tls::ADMIN, "client.quorate"] {
        let key = KeyPair::generate().unwrap();
        let certificate =
            CertificateParams::new(vec![name.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
        std::fs::write(path(name), certificate.pem()).unwrap();
        std::fs::write(path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }
    let [server, server_key] = [path(Tls::SERVER), path(&format!("{}.key", Tls::SERVER))];
    let tls = Tls::from_pem_files(path("authority"), server, server_key).unwrap();
    let address = &free_addresses(1)[0];
    let server = Server::builder(path("data")).listen(address).tls(tls).start(()).unwrap();

    let status = |more: &[&str]| {
        let mut command = Command::new(COMMAND);
        run(command.current_dir(data.path()).args(["status", "--server", address]).args(more))
    };
    let certificate =
        ["--authority", "authority", "--certificate", "admin.quorate", "--key", "admin.quorate.key"];
    wait_until("the server responds and is the leader", || status(&certificate).code == 0);
    let client = status(&[
        "--authority",
        "authority",
        "--certificate",
        "client.quorate",
        "--key",
        "client.quorate.key",
    ]);
    assert!(client.code == 1 && client.errors.contains("a certificate for `admin.quorate`"), "{client:?}");
    let without = status(&[]);
    assert_eq!(without.code, 3, "{without:?}");
    let incomplete = status(&certificate[..4]);
    assert!(incomplete.code == 2 && incomplete.errors.contains("--key"), "{incomplete:?}");
    drop(server);
}

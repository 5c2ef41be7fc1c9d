use std::fs;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use tls::Certificate;
use types::VolumeId;

use super::{Keys, Options};

fn site() -> (TempDir, Options) {
    let root = tempfile::tempdir().unwrap();
    let authority = root.path().join("pki");
    operations::authority::init(&authority).unwrap();
    let options = Options {
        directory: root.path().join("keys"),
        data_dir: root.path().join("data"),
        authority: Some(authority),
        nodes: vec!["127.0.0.1:1".to_owned()],
        gateway_host: "db.example".to_owned(),
        token_lifetime: Duration::from_hours(1),
    };
    (root, options)
}

fn refusal(options: Options) -> String {
    format!("{:#}", Keys::open(options).err().expect("an error"))
}

fn parse(root: &Path, pem: &str) -> Certificate {
    fs::write(root.join("parsed.pem"), pem).unwrap();
    Certificate::read_all(&root.join("parsed.pem")).unwrap().remove(0)
}

/// A change would lock all users out.
#[test]
fn a_password_depends_only_on_secret_volume_and_generation() {
    let (_root, options) = site();
    fs::create_dir(&options.directory).unwrap();
    fs::write(options.directory.join("secret"), "00".repeat(32)).unwrap();
    let (keys, volume) = (Keys::open(options).unwrap(), VolumeId(uuid::Uuid::nil()));
    assert_eq!(keys.password(volume, 1), "056a26ddc2f5f9d4c5e9c08f00d85244");
    assert_ne!(keys.password(volume, 1), keys.password(volume, 2));
    assert_ne!(keys.password(volume, 1), keys.password(VolumeId::random(), 1));
}

#[test]
fn a_secret_that_is_missing_damaged_or_different_is_refused() {
    let (_root, options) = site();
    Keys::open(options.clone()).unwrap();
    for (content, message) in [
        ("00".repeat(32), "is not the secret"),
        (String::new(), "is damaged"),
    ] {
        fs::write(options.directory.join("secret"), content).unwrap();
        assert!(refusal(options.clone()).contains(message));
    }
    fs::remove_dir_all(&options.directory).unwrap();
    assert!(refusal(options.clone()).contains("secret is missing"));
    assert!(!options.directory.exists());
}

#[test]
fn the_authority_of_the_nodes_signs_no_server_certificate() {
    let (root, options) = site();
    let shared = Options {
        directory: root.path().join("pki"),
        ..options.clone()
    };
    assert!(refusal(shared).contains("a directory of their own"));
    let keys = Keys::open(options).unwrap();
    let (routes, compute) = (
        keys.routes(&[]).unwrap(),
        keys.credentials(VolumeId::random()).unwrap(),
    );
    assert_eq!(
        parse(root.path(), &routes.certificate.certificate).hosts,
        ["db.example", "*.db.example"]
    );
    for credentials in [
        routes.node_credentials.unwrap(),
        compute.node_credentials.unwrap(),
    ] {
        assert!(!parse(root.path(), &credentials.client.certificate).is_for_servers);
        assert_ne!(credentials.authority, routes.compute_authority);
    }
}

#[test]
fn credentials_stay_equal_until_their_authority_is_replaced() {
    let (root, options) = site();
    let (keys, volume) = (Keys::open(options).unwrap(), VolumeId::random());
    let current = || {
        (
            keys.credentials(volume).unwrap().token,
            keys.routes(&[]).unwrap().version,
        )
    };
    let first = current();
    assert_eq!(current(), first);
    fs::remove_dir_all(root.path().join("pki")).unwrap();
    assert_eq!(current(), first);
    operations::authority::init(&root.path().join("pki")).unwrap();
    assert!(current().0 != first.0 && current().1 != first.1);
}

#[test]
fn a_signed_volume_is_recognized_only_with_its_keys_name_and_source() {
    let [(_root, options), (_other_root, other)] = [site(), site()];
    let (keys, name) = (Keys::open(options).unwrap(), "shop".parse().unwrap());
    let volume = keys.sign_volume(VolumeId::random(), &name, "empty");
    assert!(keys.has_signed(volume, &name) && volume.0.get_version_num() == 4);
    assert_eq!(keys.sign_volume(volume, &name, "empty"), volume);
    assert_ne!(keys.sign_volume(volume, &name, "clone"), volume);
    assert!(!keys.has_signed(volume, &"blog".parse().unwrap()));
    assert!(!keys.has_signed(VolumeId::random(), &name));
    assert!(!Keys::open(other).unwrap().has_signed(volume, &name));
}

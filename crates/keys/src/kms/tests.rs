//! Tests of the KMS providers: the behaviour that all share, and the specifics of each.
// The tests damage and move the files of providers.
#![allow(clippy::disallowed_methods)]

use super::settings::{FileSection, Pkcs11Section, VaultSection};
use super::*;
use plinth_iam::kms::BadKey;
use plinth_local::files;
use plinth_protocol::cluster::map::Feature;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering::Relaxed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

fn opened(section: &KmsSection) -> Arc<dyn Kms> {
    section.check().unwrap();
    let service = open(ClusterId(7), section, None, &Arc::default()).unwrap();
    service.feature_level.store(Feature::HsmGcm.level(), Relaxed);
    service.providers[section.provider.name()].clone()
}

#[track_caller]
fn assert_unavailable<T>(answer: Result<T, KmsError>, says: &str) {
    let error = answer.err();
    assert!(matches!(&error, Some(KmsError::Unavailable(text)) if text.contains(says)), "{error:?}");
}

/// Checks what [`Kms`] promises. Leaves the key `kept`, and returns something that it has wrapped.
async fn keeps_the_contract(kms: &dyn Kms) -> Bytes {
    let (key, absent) = (SecretKey::draw(), Some(KmsError::NoSuchKey("one".into())));
    assert_eq!(kms.wrap("one", &key).await.err(), absent);
    // Nobody who makes a key at the same time replaces it.
    let make = |_| async {
        kms.create("one").await.unwrap();
        kms.wrap("one", &key).await.unwrap()
    };
    let all = futures_util::future::join_all((0..8).map(make)).await;
    kms.create("one").await.unwrap();
    for wrapped in &all {
        assert!(!wrapped.windows(8).any(|window| key.expose().starts_with(window)));
        assert_eq!(kms.unwrap_key("one", wrapped).await.unwrap().expose(), key.expose());
    }
    kms.create("kept").await.unwrap();
    let (wrapped, kept) = (&all[0], kms.wrap("kept", &key).await.unwrap());
    let mut changed = wrapped.to_vec();
    changed[20] = if changed[20] == b'A' { b'B' } else { b'A' };
    for bad in [&changed[..], &wrapped[..wrapped.len() - 8], &kept] {
        assert_eq!(kms.unwrap_key("one", bad).await.err(), Some(BadKey::Unwrap.into()));
    }
    for name in ["", "../one", "one/config", "one?x"] {
        assert_unavailable(kms.create(name).await, "name");
    }
    kms.destroy("one").await.unwrap();
    kms.destroy("one").await.unwrap();
    assert_eq!(kms.unwrap_key("one", wrapped).await.err(), absent);
    assert_eq!(kms.wrap("one", &key).await.err(), absent);
    kms.create("one").await.unwrap();
    assert_eq!(kms.unwrap_key("one", wrapped).await.err(), Some(BadKey::Unwrap.into()), "it is another key");
    assert_eq!(kms.unwrap_key("kept", &kept).await.unwrap().expose(), key.expose());
    kept
}

fn key_folder(scratch: &Path) -> (KmsSection, FileSection) {
    files::make_folder(&scratch.join("kms")).unwrap();
    let section = KmsSection::of_shared_folder(scratch.join("kms"));
    (section.clone(), section.file.unwrap())
}

#[tokio::test]
async fn a_folder_keeps_the_contract() {
    let scratch = tempfile::tempdir().unwrap();
    let (section, settings) = key_folder(scratch.path());
    let kms = opened(&section);
    let kept = keeps_the_contract(&*kms).await;
    assert_eq!(files::list(&settings.folder).unwrap(), ["kept", "one"].map(|name| settings.file_of(name)));

    // A crash may leave a second name of a key's file.
    let link = scratch.path().join("link");
    fs::hard_link(settings.file_of("one"), &link).unwrap();
    kms.destroy("one").await.unwrap();
    assert_eq!(fs::read(&link).unwrap(), [0; 32]);

    let copy = FileSection { shared: false, ..settings.clone() };
    let copy = opened(&KmsSection { file: Some(copy), ..KmsSection::of_root_file() });
    copy.unwrap_key("kept", &kept).await.unwrap();
    assert_unavailable(copy.destroy("kept").await, "copies");
    assert_unavailable(copy.create("new").await, "copies");

    for bytes in [&[0; 32][..], b"changemechangemechangemechangeme", b"short"] {
        files::write_secret(&settings.file_of("typed"), bytes).unwrap();
        assert!(matches!(kms.wrap("typed", &SecretKey::draw()).await, Err(KmsError::BadKey(_))));
    }
    for (path, mode) in [(settings.file_of("kept"), 0o600), (settings.folder.clone(), 0o700)] {
        fs::set_permissions(&path, Permissions::from_mode(mode | 0o040)).unwrap();
        assert_unavailable(kms.unwrap_key("kept", &kept).await, "chmod");
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    }
    fs::rename(&settings.folder, scratch.path().join("unmounted")).unwrap();
    assert_unavailable(kms.destroy("kept").await, "No such file");
}

#[tokio::test]
async fn nodes_that_make_a_key_file_at_once_make_one() {
    let scratch = tempfile::tempdir().unwrap();
    let (section, key) = (key_folder(scratch.path()).0, &SecretKey::draw());
    let nodes: Vec<_> = (0..4).map(|_| opened(&section)).collect();
    for round in 0..10 {
        let name = &format!("key-{round}");
        let make = async |kms: &Arc<dyn Kms>| {
            kms.create(name).await.unwrap();
            kms.wrap(name, key).await.unwrap()
        };
        let wrapped = futures_util::future::join_all(nodes.iter().map(make)).await;
        assert!(wrapped.iter().all(|one| *one == wrapped[0]));
    }
}

const SOFTHSM_NEEDED: &str =
    "this test needs SoftHSM: install the package softhsm2 on Debian and Ubuntu, or softhsm on Fedora, RHEL and Arch";

/// Where systems keep SoftHSM's module: Debian and Arch, Fedora and RHEL, and a build from source.
const SOFTHSM_MODULES: [&str; 3] =
    ["/usr/lib/softhsm/libsofthsm2.so", "/usr/lib64/pkcs11/libsofthsm2.so", "/usr/local/lib/softhsm/libsofthsm2.so"];

/// Returns the settings of the token that [`softhsm_folder`] has made.
fn softhsm_settings(pin_file: std::path::PathBuf) -> Pkcs11Section {
    let module = SOFTHSM_MODULES.into_iter().find(|module| Path::new(module).exists()).expect(SOFTHSM_NEEDED);
    Pkcs11Section { module: module.into(), pin_file, ..KmsSection::example().pkcs11.unwrap() }
}

/// Runs the calling test again in a process with a token of its own, unless this is that one: SoftHSM is configured by the
/// environment. Returns the folder there.
fn softhsm_folder() -> Option<std::path::PathBuf> {
    if let Some(folder) = std::env::var_os("PLINTH_TEST_HSM") {
        return Some(folder.into());
    }
    let scratch = tempfile::tempdir().unwrap();
    let (settings, tokens) = (scratch.path().join("softhsm2.conf"), scratch.path().join("tokens"));
    fs::create_dir(&tokens).unwrap();
    fs::write(&settings, format!("directories.tokendir = {}\n", tokens.display())).unwrap();
    let mut init = Command::new("softhsm2-util");
    init.args("--init-token --free --label plinth --so-pin 87654321 --pin 12345678".split(' '));
    let mut again = Command::new(std::env::current_exe().unwrap());
    again.args(["--exact", std::thread::current().name().unwrap()]).env("PLINTH_TEST_HSM", scratch.path());
    for (mut command, says) in [(init, "initialized"), (again, "1 passed")] {
        let done = command.env("SOFTHSM2_CONF", &settings).output().expect(SOFTHSM_NEEDED);
        let text = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        assert!(done.status.success() && text.contains(says), "{text}");
    }
    None
}

/// Asks the token itself about a key.
fn assert_cannot_leave(module: &Path, name: &str) {
    use cryptoki::object::{Attribute, AttributeType};
    let module = cryptoki::context::Pkcs11::new(module).unwrap();
    let session = module.open_ro_session(module.get_slots_with_initialized_token().unwrap()[0]).unwrap();
    let [key] = session.find_objects(&[Attribute::Label(name.into())]).unwrap()[..] else { panic!("not one key") };
    let asked = [AttributeType::NeverExtractable, AttributeType::Value, AttributeType::Wrap];
    let told = session.get_attributes(key, &asked).unwrap();
    assert!(matches!(told[..], [Attribute::NeverExtractable(true), Attribute::Wrap(false)]), "{told:?}");
    assert!(session.find_objects(&[Attribute::Token(false)]).unwrap().is_empty(), "no KEK stays in the token");
}

#[tokio::test]
async fn softhsm_keeps_the_contract() {
    let Some(folder) = softhsm_folder() else { return };
    let (pin_file, tokens, away) = (folder.join("pin"), folder.join("tokens"), folder.join("away"));
    let settings = softhsm_settings(pin_file.clone());
    let module = settings.module.clone();
    let kms = opened(&KmsSection { provider: Provider::Pkcs11, pkcs11: Some(settings), ..KmsSection::default() });
    assert_unavailable(kms.create("one").await, "No such file");
    files::write_secret(&pin_file, b"11111111\n").unwrap();
    assert_unavailable(kms.create("one").await, "refuses the PIN");
    fs::rename(&tokens, &away).unwrap();
    // The token would have to be there to refuse it a second time.
    assert_unavailable(kms.create("one").await, "refuses the PIN");
    fs::rename(&away, &tokens).unwrap();
    files::write_secret(&pin_file, b"12345678\n").unwrap();

    let kept = keeps_the_contract(&*kms).await;
    assert_cannot_leave(&module, "kept");

    fs::rename(&tokens, &away).unwrap();
    assert_unavailable(kms.destroy("kept").await, "");
    assert_unavailable(kms.unwrap_key("kept", &kept).await, "");
    fs::rename(&away, &tokens).unwrap();
    kms.unwrap_key("kept", &kept).await.unwrap();
}

/// Puts the key with the bytes 0 to 31 into the token. It may either only wrap, as those of level 10, or only encrypt.
fn import_key(module: &Path, name: &str, wraps: bool) {
    use cryptoki::object::{Attribute::*, KeyType, ObjectClass};
    let module = cryptoki::context::Pkcs11::new(module).unwrap();
    let session = module.open_rw_session(module.get_slots_with_initialized_token().unwrap()[0]).unwrap();
    let kind = [Class(ObjectClass::SECRET_KEY), KeyType(KeyType::AES), Token(true), Label(name.into())];
    let usage = [Value((0..32).collect()), Wrap(wraps), Unwrap(wraps), Encrypt(!wraps), Decrypt(!wraps)];
    session.create_object(&[&kind[..], &usage].concat()).unwrap();
}

#[tokio::test]
async fn softhsm_encrypts_from_level_eleven_on_and_opens_both_forms() {
    let Some(folder) = softhsm_folder() else { return };
    let settings = softhsm_settings(folder.join("pin"));
    files::write_secret(&settings.pin_file, b"12345678\n").unwrap();
    let section = KmsSection { provider: Provider::Pkcs11, pkcs11: Some(settings.clone()), ..KmsSection::default() };
    let service = open(ClusterId(7), &section, None, &Arc::default()).unwrap();
    let (kms, key) = (&service.providers["pkcs11"], SecretKey::new(&Vec::from_iter(100..132)).unwrap());

    service.feature_level.store(Feature::HsmGcm.level() - 1, Relaxed);
    kms.create("early").await.unwrap();
    let early = kms.wrap("early", &key).await.unwrap();
    assert_eq!(early.len(), 40, "the older program opens it");
    service.feature_level.store(Feature::HsmGcm.level(), Relaxed);
    import_key(&settings.module, "wraps", true);
    import_key(&settings.module, "encrypts", false);
    assert_eq!(kms.unwrap_key("early", &early).await.unwrap().expose(), key.expose());
    for (name, bytes) in [("early", 61), ("wraps", 40), ("encrypts", 61)] {
        let wrapped = kms.wrap(name, &key).await.unwrap();
        assert_eq!(wrapped.len(), bytes, "{name}");
        assert_eq!(kms.unwrap_key(name, &wrapped).await.unwrap().expose(), key.expose());
    }
    for line in
        include_str!("../../../../tests/format/pkcs11_wrapped_keks.hex").lines().filter(|it| !it.starts_with('#'))
    {
        let (name, hex) = line.split_once(' ').unwrap();
        let wrapped = plinth_tests::from_hex(hex);
        assert_eq!(kms.unwrap_key(name, &wrapped).await.unwrap().expose(), key.expose(), "{line}");
    }
}

fn vault(url: String, folder: &Path, ca: Option<&str>) -> KmsSection {
    let (token_file, ca_certificate) = (folder.join("token"), ca.map(|name| folder.join(name)));
    let vault = Some(VaultSection { url, token_file, ca_certificate });
    KmsSection { provider: Provider::Vault, vault, ..KmsSection::default() }
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[tokio::test]
#[ignore = "needs the program vault in the PATH: make vault runs it"]
async fn a_real_vault_keeps_the_contract() {
    let scratch = tempfile::tempdir().unwrap();
    let (folder, address) = (scratch.path(), TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap());
    let program = |words: &str| {
        let mut command = Command::new("vault");
        command.args(words.split(' ')).current_dir(folder).stdout(Stdio::null()).stderr(Stdio::null());
        command.env("VAULT_ADDR", format!("https://{address}")).env("VAULT_CACERT", "vault-ca.pem");
        command.env("VAULT_TOKEN", "sesame");
        command
    };
    let options = "-dev-tls -dev-tls-cert-dir=. -dev-no-store-token -dev-root-token-id=sesame";
    let _server = Running(program(&format!("server {options} -dev-listen-address={address}")).spawn().unwrap());
    let deadline = Instant::now() + Duration::from_secs(60);
    while !program("secrets enable transit").status().unwrap().success() {
        assert!(Instant::now() < deadline, "Vault does not start");
    }
    let at = |engine: &str, ca| opened(&vault(format!("https://{address}/v1/{engine}"), folder, Some(ca)));
    let kms = at("transit", "vault-ca.pem");
    files::write_secret(&folder.join("token"), b"expired\n").unwrap();
    assert_unavailable(kms.create("one").await, "403");
    files::write_secret(&folder.join("token"), b"sesame\n").unwrap();
    let kept = keeps_the_contract(&*kms).await;

    assert!(program("write -f transit/keys/kept/rotate").status().unwrap().success());
    kms.unwrap_key("kept", &kept).await.unwrap();
    assert!(program("write transit/keys/kept/config min_decryption_version=2").status().unwrap().success());
    assert_unavailable(kms.unwrap_key("kept", &kept).await, "min_decryption_version");
    assert_unavailable(at("misspelt", "vault-ca.pem").destroy("kept").await, "404");
    let other = plinth_transport::Authority::create(ClusterId(7), std::time::SystemTime::now()).unwrap();
    files::write_public(&folder.join("other.pem"), other.certificate_pem().as_bytes()).unwrap();
    assert_unavailable(at("transit", "other.pem").create("one").await, "certificate");
    assert!(program("operator seal").status().unwrap().success());
    assert_unavailable(kms.unwrap_key("kept", &kept).await, "503");
}

/// Returns a provider whose server has one answer to everything.
async fn answering(folder: &Path, status: u16, body: String) -> Arc<dyn Kms> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let kms = opened(&vault(format!("http://{}/v1/transit", listener.local_addr().unwrap()), folder, None));
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let answer = format!("HTTP/1.1 {status} X\r\nlocation: /\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(answer.as_bytes()).await;
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    });
    kms
}

#[tokio::test]
async fn what_a_server_answers_in_the_place_of_vault_is_not_believed() {
    let scratch = tempfile::tempdir().unwrap();
    let folder = scratch.path();
    files::write_secret(&folder.join("token"), b"sesame").unwrap();
    for (status, body, says) in [
        (200, "<html>".to_owned(), "200"),
        (200, " ".repeat(1 << 20), "limit"),
        (307, String::new(), "307"),
        (404, "<html>".to_owned(), "404"),
        (404, r#"{"errors":["no handler for route"]}"#.to_owned(), "404"),
    ] {
        let kms = answering(folder, status, body).await;
        assert_unavailable(kms.unwrap_key("one", b"vault:v1:x").await, says);
        assert_unavailable(kms.destroy("one").await, says);
    }
    let zeros = format!(r#"{{"data":{{"plaintext":"{}="}}}}"#, "A".repeat(43));
    let unwrapped = answering(folder, 200, zeros).await.unwrap_key("one", b"vault:v1:x").await;
    assert_eq!(unwrapped.err(), Some(BadKey::NotRandom.into()));
    for url in ["http://vault.example.com/v1/transit", "https://localhost/v1/transit", "http://localhost"] {
        assert!(open(ClusterId(7), &vault(url.into(), folder, None), None, &Arc::default()).is_err(), "{url}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_kms_that_hangs_is_given_up_and_reported_for_a_while() {
    let scratch = tempfile::tempdir().unwrap();
    files::write_secret(&scratch.path().join("token"), b"sesame").unwrap();
    let (silent, health) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::<KmsHealth>::default());
    let section = vault(format!("http://{}/v1/transit", silent.local_addr().unwrap()), scratch.path(), None);
    let service = open(ClusterId(7), &section, None, &health).unwrap();
    assert_unavailable(service.providers["vault"].create("one").await, "no answer within");
    assert_eq!(health.failures().len(), 1);
    tokio::time::advance(FAILURE_TOLD_FOR).await;
    assert!(health.failures().is_empty());
}

#[tokio::test]
async fn what_the_wrapping_key_has_wrapped_opens_after_a_kms_is_configured() {
    let (wrapping_key, key) = (SecretKey::draw(), SecretKey::draw());
    let with = |section| open(ClusterId(7), &section, Some(wrapping_key.expose()), &Arc::default()).unwrap();
    let (before, after) = (with(KmsSection::default()), with(KmsSection::of_root_file()));
    let name = before.root_key.as_ref().unwrap();
    let wrapped = before.providers[&before.provider].wrap(name, &key).await.unwrap();
    assert_eq!(after.providers[&before.provider].unwrap_key(name, &wrapped).await.unwrap().expose(), key.expose());
    assert_eq!((after.provider.as_str(), after.root_key.as_deref()), ("file", Some("root")));
}

#[test]
fn settings_that_would_lose_keys_or_mean_nothing_are_refused() {
    for (lines, says) in [
        ("provider = 'vault'", "[kms.vault]"),
        ("root_key = 'root'", "needs kms.provider"),
        ("provider = 'file'\nfile.folder = 'kms'", "kms.file.shared"),
        ("provider = 'file'\nfile.folder = 'kms'\nroot_key = '../root'", "hyphens"),
        ("cache_seconds = 3601", "kms.cache_seconds"),
    ] {
        assert!(toml::from_str::<KmsSection>(lines).unwrap().check().unwrap_err().contains(says), "{lines}");
    }
}

//! The commands that fill an operator's folder: `plinth access request`, `plinth access add` and `plinth login`.

use crate::answers;
use crate::operate::Session;
use crate::profile::{PROFILE_FILE, Profile};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use plinth_admin::report::Report;
use plinth_admin::security::access::operators;
use plinth_admin::security::access::terms::{TERM_DAYS, TERM_DAYS_DEFAULT, check_appointment, role_named};
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_local::quantities::Unit;
use plinth_node::certificates::identity::moment_text;
use plinth_node::cluster::voters::Voters;
use plinth_protocol::access::{OperatorRole, OperatorRow};
use plinth_protocol::object::lock::DAY_MS;
use plinth_remote::connection;
use plinth_transport::authority::{NodeCertificate, NodeKey, key_of_request};
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Duration;
use zeroize::Zeroizing;

pub(super) const KEY_FILE: &str = "admin.key";
pub(super) const CERTIFICATE_FILE: &str = "admin.crt";
pub(super) const REQUEST_FILE: &str = "request.pem";
/// How long the console may take for one answer.
const CONSOLE_TIME_MAX: Duration = Duration::from_secs(40);

/// The options of `plinth access request`.
#[derive(Debug, Args)]
pub struct RequestAccess {
    /// Your folder. A key that it has is kept.
    #[arg(long)]
    dir: PathBuf,
}

/// The options of `plinth access add`.
#[derive(Debug, Args)]
pub struct AddOperator {
    /// The person's name: letters, digits, dots, dashes, underlines, @.
    name: String,
    /// The role.
    #[arg(long, value_parser = PossibleValuesParser::new(OperatorRole::ALL.iter().map(|role| role.name())).try_map(|name| role_named(&name)))]
    role: OperatorRole,
    /// The folder with the person's request.pem, or an operator's folder. An empty one gets a new key.
    #[arg(long)]
    dir: PathBuf,
    /// Days until the term expires: 1 to 400. The role automation needs 7 or fewer.
    #[arg(long, default_value_t = TERM_DAYS_DEFAULT, value_parser = Unit::Days.within::<u64>(TERM_DAYS))]
    days: u64,
    /// The person gets certificates only from `plinth login`, for 8 hours each.
    #[arg(long)]
    with_login: bool,
}

/// The options of `plinth login`.
#[derive(Debug, Args)]
pub struct SignIn {
    /// Your name, as an operator and at the console.
    name: String,
    /// The console: https://HOST:PORT.
    #[arg(long, value_name = "URL", env = "PLINTH_CONSOLE")]
    console: String,
    /// The CA of the console's certificate.
    #[arg(long, value_name = "FILE", env = "PLINTH_CONSOLE_CA")]
    ca: PathBuf,
}

pub(super) fn unusable(file: &Path, why: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::Secrets, format!("{}: {why}", file.display()))
}

pub(super) fn write_public(file: &Path, text: &str) -> Result<(), Error> {
    files::write_public(file, text.as_bytes()).map_err(|error| file_error(file, error))
}

fn load_key(file: &Path) -> Result<NodeKey, Error> {
    NodeKey::load(&files::read_secret_text(file).map_err(|error| file_error(file, error))?)
        .map_err(|error| unusable(file, error))
}

/// Returns the certificate request for the key in a file, which is made if it is absent.
pub(super) fn request_for(file: &Path) -> Result<String, Error> {
    if !files::exists(file) {
        let key = NodeKey::generate().map_err(|error| unusable(file, error))?;
        let made = files::make_folder(file.parent().unwrap_or(Path::new(".")));
        made.and_then(|()| files::write_secret(file, key.key_pem().as_bytes()))
            .map_err(|error| file_error(file, error))?;
    }
    load_key(file)?.request_pem().map_err(|error| unusable(file, error))
}

/// Carries out `plinth access request`.
pub fn request(args: &RequestAccess) -> Result<Report, Error> {
    let (csr, file) = (request_for(&args.dir.join(KEY_FILE))?, args.dir.join(REQUEST_FILE));
    write_public(&file, &csr)?;
    let key =
        key_of_request(&csr).map_err(|error| unusable(&file, error))?.0.map(|byte| format!("{byte:02x}")).concat();
    let text = format!(
        "Send {} to a security officer, and keep {KEY_FILE} to yourself.\nThe approver should see this key: {key}",
        file.display()
    );
    Ok(Report::of(answers::AccessRequest { request: file, key }, text))
}

/// Carries out `plinth access add`. It can be repeated, as it must be after an approval.
pub async fn add(session: &Session, args: &AddOperator) -> Result<Report, Error> {
    let AddOperator { name, role, dir, days, with_login } = args;
    check_appointment(name, *role, *days, *with_login).map_err(|why| Error::new(ErrorCode::Invalid, why))?;
    let (file, asked) = (dir.join(PROFILE_FILE), dir.join(REQUEST_FILE));
    let known = files::exists(&file).then(|| Profile::load(&file)).transpose()?;
    let (chain_file, key_file) = known.as_ref().map_or((dir.join(CERTIFICATE_FILE), dir.join(KEY_FILE)), |it| {
        (it.certificate.clone(), it.private_key.clone())
    });
    let csr = match files::exists(&asked) {
        true => files::read_text(&asked).map_err(|error| file_error(&asked, error))?,
        false => request_for(&key_file)?,
    };
    let key = key_of_request(&csr).map_err(|error| unusable(&asked, error))?.0;
    session.operator.map().await?;
    let ends_ms = session.operator.cluster_ms() + days * DAY_MS;
    let row =
        OperatorRow { name: name.clone(), role: *role, key, ends_ms, needs_login: *with_login, is_revoked: false };
    let chain = operators::add(&session.operator, row, csr, *days).await?;
    chain.iter().try_for_each(|chain| write_public(&chain_file, chain))?;
    crate::init::https::pass_on(&session.profile.certificate, dir)?;
    if known.is_none() {
        let profile = Profile {
            certificate: CERTIFICATE_FILE.into(),
            private_key: KEY_FILE.into(),
            wrapping_key: None,
            meta: Voters::for_new_profile(&session.operator.client.map(), &session.profile.meta),
            ..session.profile.clone()
        };
        write_public(&file, &toml::to_string_pretty(&profile).map_err(|error| unusable(&file, error))?)?;
    }
    let (ends, first) = (
        plinth_diagnostics::wording::time_text(ends_ms),
        if *with_login { format!("login {name} --console URL --ca FILE") } else { "status".into() },
    );
    // After `access request`, only that person has the key, so the profile in this folder does not work.
    let usage = match files::exists(&key_file) {
        true => format!(":\n  plinth --profile {} {first}", file.display()),
        false => format!(
            ". {name} puts them beside {KEY_FILE}, and runs in that folder:\n  plinth --profile {PROFILE_FILE} {first}"
        ),
    };
    let text =
        format!("{name} has the role {} until {ends}. Hand over the files in {}{usage}", role.name(), dir.display());
    Ok(Report::of(answers::OperatorAccess { operator: name.clone(), profile: file, ends }, text))
}

/// Reads a line from standard input. A terminal does not show it.
fn ask(question: &str) -> Result<Zeroizing<String>, Error> {
    let is_terminal = std::io::stdin().is_terminal();
    let echo = |mode: &str| is_terminal && std::process::Command::new("stty").arg(mode).status().is_ok();
    if echo("-echo") || is_terminal {
        eprint!("{question}: ");
    }
    let mut line = Zeroizing::new(String::new());
    let read = std::io::stdin().read_line(&mut line);
    if echo("echo") {
        eprintln!();
    }
    match read {
        Ok(1..) => Ok(Zeroizing::new(line.trim_end_matches(['\r', '\n']).into())),
        _ => Err(Error::new(
            ErrorCode::CommandLine,
            "give the password and the one-time code on standard input, a line each",
        )),
    }
}

/// Returns the error of a sign-in that the console or the cluster can't serve, with a way that needs neither.
fn unavailable(why: &str) -> Error {
    let text = format!(
        "the console: {why}. A sign-in needs the console, and a majority of the metadata nodes. Without them, unseal an \
         emergency certificate and run: plinth --profile EMERGENCY/{PROFILE_FILE} status"
    );
    Error::new(ErrorCode::Unreachable, text)
}

/// Carries out `plinth login`: trades the console's password and code for a certificate of the profile's key.
pub async fn sign_in(args: &SignIn, file: &Path) -> Result<Report, Error> {
    let profile = Profile::load(file)?;
    let key = load_key(&profile.private_key)?;
    let csr = key.request_pem().map_err(|error| unusable(&profile.private_key, error))?;
    let authority = files::read_text(&args.ca).and_then(|pem| connection::connector(&pem, false));
    let tls = authority.map_err(|error| file_error(&args.ca, error))?;
    let post = async |path: &str, token: &str, body: Value| {
        let request = http::Request::post(format!("{}/api/v1/session{path}", args.console.trim_end_matches('/')));
        let request =
            if token.is_empty() { request } else { request.header("authorization", format!("Bearer {token}")) };
        let request = request.header("content-type", "application/json").body(body.to_string().into());
        let request = request.map_err(|error| Error::new(ErrorCode::CommandLine, format!("--console: {error}")))?;
        let answer = connection::exchange(request, Some(&tls), CONSOLE_TIME_MAX).await;
        let (status, body) = answer.map_err(|error| unavailable(&error.to_string()))?;
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        let said = answer["message"].as_str().unwrap_or(status.as_str());
        match status {
            _ if status.is_success() => Ok(answer),
            _ if status.is_server_error() => Err(unavailable(said)),
            _ => Err(Error::new(ErrorCode::Denied, format!("the console: {said}"))),
        }
    };
    let (password, code) = (ask("Password")?, ask("One-time code")?);
    let session = post("", "", json!({"name": args.name, "password": *password, "code": *code})).await?;
    let token = session["token"].as_str().unwrap_or_default();
    let certified = post("/certificate", token, json!({"request": csr})).await;
    // A session that stays ends by itself.
    let _ = post("/end", token, json!({})).await;
    let chain = certified?["certificate"].as_str().unwrap_or_default().to_owned();
    let certificate =
        NodeCertificate::load(&chain, &key.key_pem()).map_err(|error| unusable(&profile.certificate, error))?;
    write_public(&profile.certificate, &chain)?;
    let ends = moment_text(certificate.valid_until());
    let text = format!("Signed in as {} until {ends}.", args.name);
    Ok(Report::of(answers::OperatorAccess { operator: args.name.clone(), profile: file.into(), ends }, text))
}

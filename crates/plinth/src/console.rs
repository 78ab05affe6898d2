//! `plinth console`: runs the admin API and the web console under an operator's profile, and manages the console's user
//! accounts.

mod cluster;
mod outbox;

use crate::answers;
use crate::operate::{self, Session};
use plinth_admin::columns::table;
use plinth_console::accounts::AccountItem;

use crate::output::OutputFormat;
use crate::profile::{Choice, PROFILE_FILE};
use crate::{certificates, init};
use clap::{Args, Subcommand};
use plinth_admin::report::Report;
use plinth_console::accounts::{Accounts, Enrolment, Source};
use plinth_console::settings::{Role, Settings, origin_of};
use plinth_console::{Console, Files, Server, World};
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_local::files;
use plinth_node::clock::wall_clock_ms;
use plinth_node::iam::issuers::{IssuerSection, PinnedIssuers};
use plinth_node::{config, logging};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// How long a change of the accounts waits for its audit record.
const REPORT_TIME_MAX: Duration = Duration::from_secs(3);

/// Commands for the console.
#[derive(Debug, Subcommand)]
pub enum ConsoleCommand {
    /// Creates a folder with the console's settings, its certificate for HTTPS, and an operator's profile of its own.
    ///
    /// Example: plinth console init --out console --url https://10.0.0.1:9003
    Init {
        /// The folder; must be empty or absent.
        #[arg(long)]
        dir: PathBuf,
        /// Where browsers will reach it: https://HOST:PORT.
        #[arg(long)]
        url: String,
    },
    /// Serves the console and the admin API until SIGTERM or Ctrl-C.
    Serve(ConfigArgs),
    /// The people who may sign in. Run it where the console's folder is, as the user that it runs as.
    #[command(subcommand)]
    User(UserCommand),
    /// Prints the OpenAPI description of the admin API.
    Openapi,
}

/// Which console is meant.
#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// The console's settings.
    #[arg(long, default_value = "/var/lib/plinth/console/console.toml")]
    config: PathBuf,
}

/// Commands for the console's accounts.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Creates an account, and shows its second factor once; with --role also its first password.
    ///
    /// Example: plinth console user add mai --role administrator
    Add {
        /// The name to sign in with.
        name: String,
        #[command(flatten)]
        source: SourceArgs,
        #[command(flatten)]
        of: ConfigArgs,
    },
    /// Lists the console's accounts.
    List(ConfigArgs),
    /// Gives an account a new second factor and a new first password. Its sessions and its locks end.
    Reset {
        /// Its name.
        name: String,
        #[command(flatten)]
        of: ConfigArgs,
    },
    /// Deletes a console account. Its sessions end.
    #[command(name = "delete", visible_alias = "remove")]
    Remove {
        /// Its name.
        name: String,
        #[command(flatten)]
        of: ConfigArgs,
    },
}

/// Who checks an account's password.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct SourceArgs {
    /// The console keeps the password, and this is the role: technical, operator, administrator or agency.
    #[arg(long, value_parser = role)]
    role: Option<Role>,
    /// The directory checks the password, and its groups give the role.
    #[arg(long)]
    ldap: bool,
    /// The OpenID Connect provider signs the person in, and its groups give the role.
    #[arg(long)]
    oidc: bool,
}

fn role(text: &str) -> Result<Role, &'static str> {
    Role::ALL
        .into_iter()
        .find(|role| role.name() == text)
        .ok_or("expected technical, operator, administrator or agency")
}

fn failed(text: String) -> Error {
    Error::new(ErrorCode::Console, text)
}

impl ConfigArgs {
    fn load(&self) -> Result<Settings, Error> {
        let settings: Settings = config::read_strictly(&self.config).map_err(crate::settings::unusable)?;
        let checked = settings.checked(self.config.parent().unwrap_or(Path::new("")));
        let settings = checked.map_err(|why| failed(format!("{}: {why}", self.config.display())))?;
        // The folder of another user is refused: files that root made there would lock the console out.
        match files::make_own_folder(&settings.data) {
            Ok(()) => Ok(settings),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(failed(format!(
                "{}: must be yours, with mode 0700. Run this as its owner: runuser -u plinth -- plinth console ...",
                settings.data.display()
            ))),
            Err(error) => Err(file_error(&settings.data, error)),
        }
    }

    /// Puts a change of the accounts on the audit trail. It is made even if the cluster is down.
    async fn record(&self, action: &str, detail: String) {
        let (at_ms, person, action) = (wall_clock_ms(), "console".into(), action.into());
        let event = plinth_protocol::audit::ConsoleEvent { at_ms, person, action, detail, ..Default::default() };
        let report = async {
            let session = Session::open(&self.load()?.profile, false, OutputFormat::Json)?;
            plinth_admin::security::audit::control::report(&session.operator, vec![event.clone()]).await
        };
        if !matches!(tokio::time::timeout(REPORT_TIME_MAX, report).await, Ok(Ok(())))
            && !self.load().is_ok_and(|settings| outbox::Outbox::of(&settings.data).add(&event).is_ok())
        {
            eprintln!("note: the audit record of this change is lost");
        }
    }

    /// Ends the links of an account that has been deleted or reset, and records that change in any case.
    async fn withdraw(&self, action: &str, name: &str) -> Result<(), Error> {
        let ended = self.accounts().and_then(|accounts| accounts.end_links(name, wall_clock_ms()).map_err(failed));
        self.record(action, name.into()).await;
        ended
    }

    fn accounts(&self) -> Result<Accounts, Error> {
        Ok(Accounts::of(&self.load()?, Arc::new(OwnFiles)))
    }
}

/// Carries out a command.
pub async fn run(command: ConsoleCommand, choice: &Choice) -> Result<Report, Error> {
    match command {
        ConsoleCommand::Init { dir, url } => lay_out(&dir, &url, choice).await,
        ConsoleCommand::Serve(args) => serve(args.load()?).await.map(|()| Report::printed(Exit::Done)),
        ConsoleCommand::Openapi => {
            let _ =
                io::Write::write_all(&mut io::stdout(), format!("{:#}\n", plinth_console::description()).as_bytes());
            Ok(Report::printed(Exit::Done))
        }
        ConsoleCommand::User(UserCommand::Add { name, source, of }) => {
            let source = match (source, of.load()?) {
                (SourceArgs { role: Some(role), .. }, _) => Source::Local(role),
                (SourceArgs { ldap: true, .. }, Settings { ldap: Some(_), .. }) => Source::Ldap,
                (SourceArgs { oidc: true, .. }, Settings { oidc: Some(_), .. }) => Source::Oidc,
                _ => return Err(failed(format!("{} has no section for that source", of.config.display()))),
            };
            let enrolment = of.accounts()?.add(&name, source).map_err(failed)?;
            let kind = match source {
                Source::Local(role) => role.name(),
                Source::Ldap => "ldap",
                Source::Oidc => "oidc",
            };
            of.record("AddUser", format!("{name} {kind}")).await;
            Ok(enrolled(&name, &enrolment))
        }
        ConsoleCommand::User(UserCommand::Reset { name, of }) => {
            let enrolment = of.accounts()?.reset(&name).map_err(failed)?;
            of.withdraw("ResetUser", &name).await?;
            Ok(enrolled(&name, &enrolment))
        }
        ConsoleCommand::User(UserCommand::Remove { name, of }) => {
            of.accounts()?.remove(&name).map_err(failed)?;
            of.withdraw("RemoveUser", &name).await?;
            list(&of)
        }
        ConsoleCommand::User(UserCommand::List(of)) => list(&of),
    }
}

fn list(of: &ConfigArgs) -> Result<Report, Error> {
    let items = of.accounts()?.list(wall_clock_ms()).map_err(failed)?;
    let cells = |item: &AccountItem| {
        let item = serde_json::json!(item);
        ["name", "source", "role", "last_code", "locked"].map(|field| crate::output::cell(&item[field])).into()
    };
    let text = table(&["NAME", "SOURCE", "ROLE", "LAST CODE", "LOCKED"], &items.iter().map(cells).collect::<Vec<_>>());
    Ok(Report::of(answers::ConsoleUserList { items }, text))
}

fn enrolled(name: &str, enrolment: &Enrolment) -> Report {
    let Enrolment { password, factor, uri } = enrolment;
    let first = password.as_ref().map(|it| format!("First password  {it}   (to be changed at the first sign-in)\n"));
    let text = format!(
        "{}\nName            {name}\n{}Second factor   {factor}   (for an authenticator app, which also reads the picture)\n\
         They are shown once.",
        enrolment.picture(),
        first.unwrap_or_default()
    );
    Report::of(
        answers::ConsoleUser {
            name: name.into(),
            password: password.as_ref().map(ToString::to_string),
            factor: factor.to_string(),
            uri: uri.to_string(),
        },
        text,
    )
}

async fn lay_out(folder: &Path, url: &str, choice: &Choice) -> Result<Report, Error> {
    let uri =
        origin_of(url).ok().filter(|url| url.starts_with("https://")).and_then(|url| url.parse::<http::Uri>().ok());
    let uri = uri.ok_or_else(|| failed("--url is https://HOST:PORT".into()))?;
    let (host, port) = (uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(443));
    let (names, file) = ([host.trim_matches(['[', ']']).to_owned()], choice.file()?);
    init::https::check_names(&names)?;
    // Under roles, `plinth access add` has made the profile.
    let has_profile = files::exists(&folder.join("profile").join(PROFILE_FILE));
    if files::list(folder).is_ok_and(|entries| entries.len() > usize::from(has_profile)) {
        return Err(Error::new(ErrorCode::Occupied, format!("{} is not empty", folder.display())));
    }
    let certify = async |Session { operator, profile, .. }: &Session| {
        certificates::operator(operator, profile, "console", &folder.join("profile"), 365, false).await
    };
    if !has_profile {
        operate::run(&file, choice.demo, OutputFormat::Table, Some("console init".into()), certify).await?;
    }
    let authority = certificates::servers::certify_console(choice, names.into(), folder).await?;
    let config = folder.join("console.toml");
    let text = format!(
        "listen = \"{host}:{port}\"\nurl = \"{}\"\nprofile = \"profile/{PROFILE_FILE}\"\ndata = \"data\"\n\
         tls_certificate = \"{}\"\ntls_private_key = \"{}\"\n",
        uri.to_string().trim_end_matches('/'),
        init::https::CERTIFICATE_FILE,
        init::https::KEY_FILE
    );
    files::write_public(&config, text.as_bytes()).map_err(|error| file_error(&config, error))?;
    let text = format!(
        "It will listen on {host}:{port}; if that is no address of this machine, change `listen` in {0}.\n\
         Have browsers trust {authority:?}. Then, as the folder's owner:\n  plinth console user add NAME --role administrator --config {0}\n  \
         plinth console serve --config {0}\n\
         To open buckets, it also needs a section [s3] in that file: see \"Objects\" in docs/operations/console.md",
        config.display()
    );
    Ok(Report::of(answers::ConsoleInit { config, url: url.into(), s3_ca: authority }, text))
}

async fn serve(settings: Settings) -> Result<(), Error> {
    logging::start_console().map_err(|text| Error::new(ErrorCode::Logging, text))?;
    tokio::spawn(logging::tell_repeats());
    let url = settings.url.clone();
    let (console, relay) = open(settings, false)?;
    let server = Server::open(console).await.map_err(|text| Error::new(ErrorCode::Start, text))?;
    eprintln!("The console is at {url}");
    tokio::select! {
        () = server.run() => Ok(()),
        () = relay => Ok(()),
        ended = crate::process::wait_for_signal() => ended,
    }
}

/// Opens the console of a demo, with its files in `data`. Returns the link that signs in, and the work that serves it.
pub async fn of_demo(
    data: PathBuf,
    laid: &init::Laid,
    s3_url: &str,
) -> Result<(String, impl Future<Output = ()> + use<>), Error> {
    let secret_file = data.join("s3.secret");
    files::make_own_folder(&data)
        .and_then(|()| files::write_secret(&secret_file, laid.secret_key.as_bytes()))
        .map_err(|error| file_error(&data, error))?;
    let s3 = plinth_console::settings::S3 {
        url: s3_url.into(),
        ca_certificate: None,
        access_key: laid.access_key.clone(),
        secret_file,
    };
    let (console, relay) =
        open(Settings { profile: laid.profile.clone(), data, s3: Some(s3), ..Settings::default() }, true)?;
    let (server, link) =
        Server::of_demo(console).await.map_err(|error| Error::new(ErrorCode::Start, error.to_string()))?;
    Ok((link, async {
        tokio::join!(server.run(), relay);
    }))
}

/// Returns a console, and the work that keeps its cluster informed.
fn open(settings: Settings, is_demo: bool) -> Result<(Console, impl Future<Output = ()>), Error> {
    let issuer = settings.oidc.iter().map(|oidc| IssuerSection {
        url: oidc.issuer.clone(),
        algorithms: oidc.algorithms.clone(),
        ca_certificate: oidc.ca_certificate.clone(),
    });
    let issuers = Arc::new(PinnedIssuers::open(&issuer.collect::<Vec<_>>())?);
    let cluster =
        Arc::new(cluster::Cluster::open(settings.profile.clone(), is_demo, outbox::Outbox::of(&settings.data))?);
    let (commands, accounts) = (cluster.clone(), Accounts::of(&settings, Arc::new(OwnFiles)));
    let (world, url) =
        (World { commands, files: Arc::new(OwnFiles), clock: Arc::new(wall_clock_ms), issuers }, settings.url.clone());
    let is_encrypted = plinth_node::compliance::are_encrypted([&settings.data, &settings.profile]);
    Ok((
        Console::open(settings, world).map_err(failed)?,
        async move { cluster.relay(&url, accounts, is_encrypted).await },
    ))
}

/// The files of this machine.
struct OwnFiles;

impl Files for OwnFiles {
    fn read(&self, file: &Path) -> io::Result<String> {
        files::read_text(file)
    }

    fn read_secret(&self, file: &Path) -> io::Result<Zeroizing<String>> {
        files::read_secret_text(file)
    }

    fn update(&self, file: &Path, change: &mut dyn FnMut(&str) -> Option<String>) -> io::Result<()> {
        // The folder is locked, since the file is replaced.
        let _turn = files::lock_folder(file.parent().unwrap_or(Path::new(".")))?;
        let text = if files::exists(file) { self.read_secret(file)? } else { Zeroizing::default() };
        change(&text).map_or(Ok(()), |text| files::write_secret(file, Zeroizing::new(text).as_bytes()))
    }
}

//! `plinth cert s3`, and the certificate of a new console: chooses the CA that signs for an HTTPS server.
//!
//! Clients trust one CA. A second one would cut them off as soon as a gateway shows its certificate, so none is made unasked
//! unless the cluster is known to have none.

use crate::answers;
use crate::init::https::{
    self, AUTHORITY_FILE, AUTHORITY_KEY_FILE, AUTHORITY_NAME, CERTIFICATE_FILE, CERTIFICATE_LIFE, KEY_FILE,
};
use crate::operate;
use crate::output::OutputFormat;
use crate::profile::{Choice, Profile};
use clap::Args;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_transport::CertificateFacts;
use std::path::{Path, PathBuf};

/// The options of `plinth cert s3`.
#[derive(Debug, Args)]
pub struct CertifyServer {
    /// A host name or address under which clients reach the server; repeatable.
    #[arg(long, required = true)]
    name: Vec<String>,
    /// The folder for s3.crt and s3.key. Files of these names are replaced.
    #[arg(long, value_name = "FOLDER")]
    to: PathBuf,
    /// The folder with the CA's s3-ca.key and s3-ca.crt [default: the profile's].
    #[arg(long, value_name = "FOLDER")]
    ca_dir: Option<PathBuf>,
    /// Creates a CA there, although the cluster has one. Every client must then be given its certificate.
    #[arg(long)]
    new_ca: bool,
}

fn absolute(path: &Path) -> Result<PathBuf, Error> {
    std::path::absolute(path).map_err(|error| file_error(path, error))
}

fn folder_of(profile: &Path) -> Result<PathBuf, Error> {
    Ok(absolute(profile)?.parent().unwrap_or(Path::new("/")).into())
}

/// Returns whether a profile is that of `plinth init`, whose folder has the CA if `init` has made one.
fn is_founders(profile: &Profile) -> bool {
    let facts = files::read_text(&profile.certificate).ok().and_then(|pem| CertificateFacts::from_pem(&pem).ok());
    facts.is_some_and(|facts| facts.operator.is_none())
}

/// Returns why no CA may be made unasked in the folder of a profile that has no key of one.
async fn obstacle(choice: &Choice, file: &Path, profile: &Profile) -> Option<String> {
    if files::exists(&file.with_file_name(AUTHORITY_FILE)) {
        return Some("the cluster has one".into());
    }
    let ask = async |session: &operate::Session| session.operator.s3_issuers().await.map(|all| Report::done(all, ""));
    match operate::run(file, choice.demo, OutputFormat::Table, None, ask).await {
        Ok(issuers) => {
            issuers.answer.iter().any(|name| name.contains(AUTHORITY_NAME)).then(|| "the cluster has one".into())
        }
        Err(_) if is_founders(profile) => None,
        Err(error) => Some(format!("the cluster may have one ({})", error.text)),
    }
}

/// Carries out `plinth cert s3`.
pub async fn certify(args: &CertifyServer, choice: &Choice) -> Result<Report<answers::ServerCertificate>, Error> {
    https::check_names(&args.name)?;
    let file = choice.file()?;
    let profile = Profile::load(&file)?;
    let authority = args.ca_dir.as_deref().map_or_else(|| folder_of(&file), absolute)?;
    let place = authority.display();
    let conflict = |text: String| Err(Error::new(ErrorCode::Conflict, format!("{text}. Nothing was changed")));
    let has_key = files::exists(&authority.join(AUTHORITY_KEY_FILE));
    match (has_key, args.new_ca) {
        (true, true) => return conflict(format!("{place} has a CA already: name another folder with --ca-dir")),
        (false, false) if args.ca_dir.is_some() => return conflict(format!("{place} has no {AUTHORITY_KEY_FILE}")),
        (false, false) => {
            if let Some(why) = obstacle(choice, &file, &profile).await {
                return conflict(format!(
                    "{place} has no key of an S3 CA, and {why}. Name the folder with {AUTHORITY_KEY_FILE}, such as the folder \
                     admin of plinth init, with --ca-dir. If that key is lost, add --new-ca, and give all clients the new CA"
                ));
            }
        }
        _ => {}
    }
    if !has_key {
        https::create_authority(&authority, &format!("{AUTHORITY_NAME} {}", profile.cluster))?;
    }
    https::issue(&authority, args.name.clone(), &args.to)?;
    let [certificate, private_key] = [CERTIFICATE_FILE, KEY_FILE].map(|name| args.to.join(name));
    let mut text = format!(
        "{} and {} are valid for {} days. Copy them into the gateway's folder, for its user.\n\
         A gateway that speaks HTTPS takes them within 10 s. Another one needs a restart, with these lines under [gateway]:\n  \
         tls_certificate = \"{CERTIFICATE_FILE}\"\n  tls_private_key = \"{KEY_FILE}\"\nClients: {}",
        certificate.display(),
        private_key.display(),
        CERTIFICATE_LIFE.whole_days(),
        https::trust_line(&authority)
    );
    if !has_key {
        text += &format!("\nThis CA is new. Keep {place}/{AUTHORITY_KEY_FILE}: every renewal needs it.");
    }
    Ok(Report::done(
        answers::ServerCertificate { certificate, private_key, s3_ca: authority.join(AUTHORITY_FILE) },
        text,
    ))
}

/// Writes a console's certificate into its folder, and returns the file of its CA. An operator who lacks the key of the cluster's
/// CA gets one for this console alone.
pub async fn certify_console(choice: &Choice, names: Vec<String>, folder: &Path) -> Result<PathBuf, Error> {
    let file = choice.file()?;
    let profile = Profile::load(&file)?;
    let mut authority = folder_of(&file)?;
    if !files::exists(&authority.join(AUTHORITY_KEY_FILE)) {
        let mut name = AUTHORITY_NAME;
        if obstacle(choice, &file, &profile).await.is_some() {
            authority = absolute(folder)?;
            name = "Plinth console CA of";
        }
        https::create_authority(&authority, &format!("{name} {}", profile.cluster))?;
    }
    https::issue(&authority, names, folder)?;
    Ok(authority.join(AUTHORITY_FILE))
}

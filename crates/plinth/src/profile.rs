//! An operator's profile: the file with a cluster's addresses and the certificate with which to connect to it.

use crate::answers;
use clap::Subcommand;
use plinth_admin::columns::table;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_node::config::{parse_meta_peer, parse_strictly, read_strictly};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A profile as its file holds it; relative paths start at the file's folder.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Profile {
    /// The cluster's name.
    pub cluster: String,
    /// Metadata nodes: `<node id>@<host>:<port>`.
    pub meta: Vec<String>,
    /// The operator's certificate and the cluster's CA behind it, PEM.
    pub certificate: PathBuf,
    /// The operator's private key, PEM.
    pub private_key: PathBuf,
    /// The key that wraps access keys' secrets below feature level 7.
    pub wrapping_key: Option<PathBuf>,
}

/// Name of the profile file in its folder.
pub const PROFILE_FILE: &str = "profile.toml";
/// The file beside a demo's profile that has its S3 endpoint. Its gateway has no socket at which an operator could ask.
pub const DEMO_ENDPOINT_FILE: &str = "endpoint";

impl Profile {
    /// Reads a profile and makes its paths absolute.
    pub fn load(file: &Path) -> Result<Profile, Error> {
        let text = files::read_text(file).map_err(|error| {
            let what =
                format!("{}: {error}; name a profile with --profile, --cluster or PLINTH_PROFILE", file.display());
            Error::new(ErrorCode::NoProfile, what)
        })?;
        let mut profile: Profile = parse_strictly(file, &text).map_err(crate::settings::unusable)?;
        if let Some(bad) = profile.meta.iter().find(|peer| parse_meta_peer(peer).is_none()) {
            let what = format!("{}: \"{bad}\" is not <node id>@<host>:<port>", file.display());
            return Err(Error::new(ErrorCode::Configuration, what));
        }
        let base = file.parent().unwrap_or(Path::new("."));
        for path in [&mut profile.certificate, &mut profile.private_key] {
            *path = base.join(&*path);
        }
        profile.wrapping_key = profile.wrapping_key.map(|path| base.join(path));
        Ok(profile)
    }

    /// Returns where a profile stands when nobody names one.
    pub fn default_file(environment: &[(String, String)]) -> PathBuf {
        let get = |name: &str| environment.iter().find(|(key, _)| key == name).map(|(_, value)| PathBuf::from(value));
        let home = get("XDG_CONFIG_HOME").or_else(|| get("HOME").map(|home| home.join(".config")));
        home.unwrap_or_else(|| PathBuf::from(".")).join("plinth").join(PROFILE_FILE)
    }

    /// Returns the profile that a running demo left for `plinth --demo`; never one that another user may have put there.
    pub fn of_demo(environment: &[(String, String)]) -> Result<PathBuf, Error> {
        let folder = Profile::demo_folder(environment);
        let file = folder.join(PROFILE_FILE);
        if !files::exists(&file) {
            let text = "no demo of yours runs on this machine; start one with: plinth demo";
            return Err(Error::new(ErrorCode::Unreachable, text));
        }
        files::make_own_folder(&folder).map_err(|error| file_error(&folder, error))?;
        Ok(file)
    }

    /// Returns the folder in which a running demo leaves its profile for `plinth --demo`.
    pub fn demo_folder(environment: &[(String, String)]) -> PathBuf {
        let get = |name: &str| environment.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone());
        match get("XDG_RUNTIME_DIR") {
            Some(folder) => PathBuf::from(folder).join("plinth-demo"),
            None => std::env::temp_dir().join(format!("plinth-demo-{}", get("USER").unwrap_or_else(|| "user".into()))),
        }
    }
}

/// Which cluster a command line means.
#[derive(Debug, Clone)]
pub struct Choice {
    /// The demo of this machine.
    pub demo: bool,
    /// One of the operator's [`Profiles`].
    pub cluster: Option<String>,
    /// A profile's file.
    pub profile: Option<PathBuf>,
}

impl Choice {
    /// Returns the file of its profile: by the first field that is set, else the current one of the [`Profiles`].
    pub fn file(&self) -> Result<PathBuf, Error> {
        let environment = crate::settings::environment();
        match self {
            Choice { demo: true, .. } => Profile::of_demo(&environment),
            Choice { cluster: Some(name), .. } => Profiles::load()?.find(name),
            Choice { profile: Some(file), .. } => Ok(file.clone()),
            _ => {
                let known = Profiles::load()?;
                known.current.as_ref().map_or_else(|| Ok(Profile::default_file(&environment)), |name| known.find(name))
            }
        }
    }
}

/// Commands for the profiles of several clusters.
#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// Gives a profile a name for --cluster. The profile stays where it is. The first one becomes the current one.
    ///
    /// Example: plinth profile add prod /etc/plinth/admin/profile.toml && plinth --cluster prod status
    Add {
        /// The name.
        name: String,
        /// The profile's file.
        file: PathBuf,
    },
    /// Lists the named profiles.
    List,
    /// Makes a profile the default for commands that name no cluster.
    Use {
        /// The name.
        name: String,
    },
    /// Deletes a profile's name. Its files stay.
    #[command(name = "delete", visible_alias = "remove")]
    Remove {
        /// The name.
        name: String,
    },
}

/// The profiles that an operator has named, in `profiles.toml` beside the default profile.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Profiles {
    current: Option<String>,
    clusters: BTreeMap<String, PathBuf>,
}

impl Profiles {
    fn file() -> PathBuf {
        Profile::default_file(&crate::settings::environment()).with_file_name("profiles.toml")
    }

    /// Reads them; there are none at first.
    pub fn load() -> Result<Profiles, Error> {
        let file = Profiles::file();
        if files::exists(&file) {
            read_strictly(&file).map_err(crate::settings::unusable)
        } else {
            Ok(Profiles::default())
        }
    }

    /// Returns their names.
    pub fn names(self) -> Vec<String> {
        self.clusters.into_keys().collect()
    }

    fn find(&self, name: &str) -> Result<PathBuf, Error> {
        let unknown =
            || Error::new(ErrorCode::NoProfile, format!("no profile has the name {name}; see plinth profile list"));
        self.clusters.get(name).cloned().ok_or_else(unknown)
    }

    /// Carries out a command, and lists the profiles.
    pub fn run(command: ProfileCommand) -> Result<Report, Error> {
        let mut all = Profiles::load()?;
        match command {
            ProfileCommand::List => return Ok(all.report()),
            ProfileCommand::Add { name, .. } if all.clusters.contains_key(&name) => {
                return Err(Error::new(ErrorCode::Occupied, format!("there is a profile {name}: remove it first")));
            }
            ProfileCommand::Add { name, file } => {
                Profile::load(&file)?;
                // The profile that commands have gone by so far must not lose its place unasked.
                if all.clusters.is_empty() && !files::exists(&Profiles::file().with_file_name(PROFILE_FILE)) {
                    all.current = Some(name.clone());
                }
                all.clusters.insert(name, std::path::absolute(&file).map_err(|error| file_error(&file, error))?);
            }
            ProfileCommand::Use { name } => all.current = all.find(&name).map(|_| Some(name))?,
            ProfileCommand::Remove { name } => {
                all.find(&name)?;
                all.clusters.remove(&name);
                all.current.take_if(|current| *current == name);
            }
        }
        let (file, text) = (Profiles::file(), toml::to_string(&all).map_err(crate::settings::unusable)?);
        let written = files::make_folder(file.parent().unwrap_or(Path::new(".")));
        written.and_then(|()| files::write_secret(&file, text.as_bytes())).map_err(|error| file_error(&file, error))?;
        Ok(all.report())
    }

    fn report(&self) -> Report {
        let (mut rows, mut items) = (Vec::new(), Vec::new());
        for (name, file) in &self.clusters {
            let (is_current, cluster) =
                (self.current.as_ref() == Some(name), Profile::load(file).ok().map(|it| it.cluster));
            items.push(answers::ProfileItem {
                name: name.clone(),
                current: is_current,
                cluster: cluster.clone(),
                file: file.clone(),
            });
            let current = if is_current { "yes" } else { "" };
            rows.push(vec![
                name.clone(),
                current.into(),
                cluster.unwrap_or("(unreadable)".into()),
                file.display().to_string(),
            ]);
        }
        Report::of(answers::ProfileList { items }, table(&["NAME", "CURRENT", "CLUSTER", "FILE"], &rows))
    }
}

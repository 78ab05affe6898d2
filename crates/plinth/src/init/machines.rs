//! The file that describes a cluster of several machines for `plinth init --file`, and the interactive questions that
//! produce it.

use super::https::{self, HttpsArgs};
use super::keys::KeyArgs;
use super::shards::SHARDS_MAX;
use super::{racks, spread};
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::{files, quantities};
use plinth_node::config::NODE_DISKS_MAX;
use plinth_node::config::RoleName;
use plinth_node::config::inheritance::{Inheritance, Siem};
use plinth_node::config::residency::LocationSection;
use plinth_node::config::security_profile::SecurityProfile;
use plinth_protocol::stripe::Code;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::{BufRead, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

/// Most drives of a machine that the questions take.
const DISKS_MAX: usize = 64;

/// The file of `plinth init --file`. Relative paths start at its folder.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Description {
    /// The cluster's name.
    pub name: String,
    /// The folder that gets a subfolder for each node.
    pub dir: PathBuf,
    /// The code as K+M; without it, by the number of failure domains.
    pub code: Option<String>,
    /// Object shards; 1 without it.
    #[serde(default, deserialize_with = "quantities::count")]
    pub shards: Option<u64>,
    /// The port of S3; 9000 without it. The other sockets are 1, 2, 11, 12, 21 and 22 above it.
    #[serde(default, deserialize_with = "quantities::count")]
    pub port: Option<u16>,
    /// As the options of `init cluster` with these names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub s3_names: Vec<String>,
    s3_certificate: Option<PathBuf>,
    s3_private_key: Option<PathBuf>,
    plain_http: Option<bool>,
    kms: Option<PathBuf>,
    security_profile: Option<SecurityProfile>,
    /// Attests that all drives encrypt themselves, so that an enforced profile does not ask for dm-crypt.
    pub self_encrypting_drives: Option<bool>,
    /// Whether health and metrics speak HTTPS. Every node then gets a certificate like those of the gateways.
    pub observability_tls: Option<bool>,
    /// What other clusters call this one, as `location.name`.
    location: Option<String>,
    /// Where it stands, such as `VN/hanoi`.
    place: Option<String>,
    /// The places to which data may go, such as `["VN"]`.
    allowed_places: Option<Vec<String>>,
    /// `<host>:<port>` of the syslog server for the audit trail. With a security profile, the first access key then ends after 90 days.
    siem: Option<String>,
    /// The CAs that may have signed that server's certificate, PEM.
    siem_ca_certificate: Option<PathBuf>,
    /// Where that server stands; `place` without it.
    siem_place: Option<String>,
    /// The first operators with roles.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operator: Vec<FirstOperator>,
    /// Machine number N gets the nodes gN, mN and sN.
    pub machine: Vec<Machine>,
}

/// A person, or a sealed certificate, that has a role from the cluster's first start.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FirstOperator {
    /// The name, as for `plinth access add`.
    pub name: String,
    /// The role.
    pub role: String,
    /// The file that the person has made with `plinth access request`.
    pub request: PathBuf,
    /// Days until the term expires: 1 to 400; 365 without it.
    #[serde(default, deserialize_with = "quantities::count")]
    pub days: Option<u64>,
    /// The person gets certificates only from `plinth login`.
    pub with_login: Option<bool>,
}

/// One machine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machine {
    /// Where the others reach it.
    pub address: IpAddr,
    /// It gets a node for each.
    pub roles: Vec<RoleName>,
    /// Where its drives are mounted.
    #[serde(default)]
    pub disks: Vec<PathBuf>,
    /// Where its NVMe drives for small objects are mounted. If any machine has some, all `disks` count as rotating.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nvme_disks: Vec<PathBuf>,
    /// Its failure domain, such as its rack; without it, the machine itself.
    pub domain: Option<String>,
    /// The address for health and metrics, which ask for no credentials; loopback without it.
    pub observability_address: Option<IpAddr>,
}

fn usage(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::Plan, text)
}

impl Machine {
    /// Returns its disks, those for the NVMe pool last.
    pub fn all_disks(&self) -> Vec<PathBuf> {
        [&self.disks[..], &self.nvme_disks].concat()
    }

    /// Returns the address for health and metrics.
    pub fn observability(&self) -> IpAddr {
        let loopback = if self.address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        self.observability_address.unwrap_or(if self.address.is_loopback() { self.address } else { loopback })
    }
}

impl Description {
    /// Returns the failure domain of a machine, counted from 0.
    pub fn domain(&self, index: usize) -> String {
        self.machine[index].domain.clone().unwrap_or_else(|| format!("machine{}", index + 1))
    }

    /// Returns one node of each machine that has no `domain`.
    pub fn unnamed(&self) -> Vec<String> {
        let node = |(machine, number): (&Machine, usize)| {
            let letters = [(RoleName::Storage, 's'), (RoleName::Meta, 'm'), (RoleName::Gateway, 'g')];
            let (_, letter) = letters.into_iter().find(|(role, _)| machine.roles.contains(role))?;
            Some(format!("{letter}{number}"))
        };
        self.machine.iter().zip(1..).filter(|(machine, _)| machine.domain.is_none()).filter_map(node).collect()
    }

    /// Returns its options about HTTPS and keys.
    pub fn options(&self, base: &Path) -> (HttpsArgs, KeyArgs) {
        let file = |path: &Option<PathBuf>| path.as_ref().map(|path| base.join(path));
        let https = HttpsArgs {
            s3_name: self.s3_names.clone(),
            s3_certificate: file(&self.s3_certificate),
            s3_private_key: file(&self.s3_private_key),
            plain_http: self.plain_http.unwrap_or(false),
        };
        let security_profile = self.security_profile.unwrap_or_default();
        (https, KeyArgs { kms: file(&self.kms), kms_folder: None, security_profile })
    }

    /// Adds the location and the SIEM to the settings that all nodes share.
    pub fn shared(&self, keys: Inheritance, base: &Path) -> Result<Inheritance, Error> {
        let siem = match (&self.siem, &self.siem_ca_certificate) {
            (Some(address), Some(file)) => {
                let file = base.join(file);
                let ca_pem = files::read_text(&file).map_err(|error| file_error(&file, error))?;
                let place = self.siem_place.clone().or(self.place.clone());
                Some(Siem { address: address.clone(), ca_pem, place, ..Siem::default() })
            }
            (None, None) if self.siem_place.is_none() => None,
            _ => return Err(usage("siem and siem_ca_certificate go together, and siem_place needs them")),
        };
        let location = LocationSection {
            name: self.location.clone(),
            place: self.place.clone(),
            allowed_places: self.allowed_places.clone(),
        };
        let shared = Inheritance { location, siem, ..keys };
        shared.check().map(|()| shared).map_err(usage)
    }

    /// Checks that the machines make a cluster, and returns its code.
    pub fn check(&self) -> Result<Code, Error> {
        let with = |role| (0..self.machine.len()).filter(move |index| self.machine[*index].roles.contains(&role));
        if ![1, 3, 5].contains(&with(RoleName::Meta).count()) {
            return Err(usage(
                "1, 3 or 5 machines have the role meta: an even number of voters tolerates no more losses",
            ));
        }
        if with(RoleName::Storage).next().is_none() || with(RoleName::Gateway).next().is_none() {
            return Err(usage("a cluster needs a machine with the role storage, and one with the role gateway"));
        }
        if !(1..=SHARDS_MAX).contains(&self.shards.unwrap_or(1)) || !(1..=65_500).contains(&self.port.unwrap_or(1)) {
            return Err(usage(format!("shards is 1 to {SHARDS_MAX}, and port 1 to 65500")));
        }
        if self.observability_tls == Some(true) && self.plain_http == Some(true) {
            return Err(usage("observability_tls needs certificates: leave plain_http out"));
        }
        for (index, machine @ Machine { address, roles, .. }) in self.machine.iter().enumerate() {
            let disks = &machine.all_disks();
            let obstacles = [
                (address.is_unspecified(), "is not an address that other nodes can connect to"),
                (self.machine[..index].iter().any(|other| other.address == *address), "is there twice"),
                (roles.is_empty(), "has no role"),
                (
                    roles.contains(&RoleName::Storage) == disks.is_empty(),
                    "has disks without the role storage, or that without disks",
                ),
                (disks.iter().any(|disk| disk.is_relative()), "has a disk whose path does not begin with /"),
                (BTreeSet::from_iter(disks).len() < disks.len(), "has a disk twice"),
                (disks.len() > NODE_DISKS_MAX, &format!("has more than {NODE_DISKS_MAX} disks")),
            ];
            if let Some((_, why)) = obstacles.into_iter().find(|(holds, _)| *holds) {
                return Err(usage(format!("machine {address} {why}")));
            }
        }
        let domains = Vec::from_iter((0..self.machine.len()).map(|index| self.domain(index)));
        racks::check_names(&domains).map_err(usage)?;
        let disks = spread::candidates(domains.into_iter().zip(self.machine.iter().map(|machine| machine.disks.len())));
        let code = self.code.as_ref().map(|code| code.parse::<Code>().map_err(|error| usage(format!("code: {error}"))));
        spread::code(&disks, code.transpose()?).map_err(usage)
    }
}

/// Asks for what can't be known, again after a wrong answer. An empty answer takes the proposal.
pub fn ask(input: &mut dyn BufRead, output: &mut dyn Write) -> Result<Description, Error> {
    let mut dialogue = Dialogue { input, output };
    let words =
        |line: &str| line.split([' ', ',']).filter(|word| !word.is_empty()).map(str::to_owned).collect::<Vec<_>>();
    let name = dialogue.ask("The cluster's name", "plinth", |line| Ok(line.to_owned()))?;
    let addresses = dialogue.ask("The machines' IP addresses, with spaces between them", "", |line| {
        let addresses: Vec<IpAddr> = words(line)
            .iter()
            .map(|it| it.parse())
            .collect::<Result<_, _>>()
            .map_err(|_| "expected addresses such as 10.0.0.1")?;
        let is_sound = !addresses.is_empty() && BTreeSet::from_iter(&addresses).len() == addresses.len();
        is_sound.then_some(addresses).ok_or("expected one address for each machine".into())
    })?;
    let disks = dialogue.ask("Drives for data in each machine", "1", |line| {
        line.parse().ok().filter(|count| (1..=DISKS_MAX).contains(count)).ok_or(format!("expected 1 to {DISKS_MAX}"))
    })?;
    let s3_names = dialogue.ask("Host names under which clients will reach S3, if any", "", |line| {
        https::check_names(&words(line)).map(|()| words(line)).map_err(|error| error.text)
    })?;
    let dir = dialogue.ask("A new folder for the nodes' settings and keys", "cluster", |line| {
        if Path::new(line).exists() { Err("that exists".into()) } else { Ok(line.into()) }
    })?;
    let voters = if addresses.len() < 3 { 1 } else { 3 };
    let machine = |(address, number): (IpAddr, usize)| Machine {
        address,
        roles: [RoleName::Gateway, RoleName::Storage]
            .into_iter()
            .chain((number <= voters).then_some(RoleName::Meta))
            .collect(),
        disks: (0..disks).map(|disk| format!("/srv/plinth/s{number}/d{disk}").into()).collect(),
        nvme_disks: Vec::new(),
        domain: None,
        observability_address: None,
    };
    let machine = addresses.into_iter().zip(1..).map(machine).collect();
    Ok(Description { name, dir, s3_names, machine, ..Description::default() })
}

struct Dialogue<'a> {
    input: &'a mut dyn BufRead,
    output: &'a mut dyn Write,
}

impl Dialogue<'_> {
    fn ask<T>(&mut self, question: &str, proposal: &str, read: impl Fn(&str) -> Result<T, String>) -> Result<T, Error> {
        let shown = if proposal.is_empty() { String::new() } else { format!(" [{proposal}]") };
        loop {
            let mut line = String::new();
            let asked = write!(self.output, "{question}{shown}: ").and_then(|()| self.input.read_line(&mut line));
            if !asked.is_ok_and(|bytes| bytes > 0) {
                let text = "no answer. Without questions: plinth init --file FILE, init single or init cluster";
                return Err(Error::new(ErrorCode::CommandLine, text));
            }
            match read(Some(line.trim()).filter(|line| !line.is_empty()).unwrap_or(proposal)) {
                Ok(answer) => return Ok(answer),
                Err(why) => drop(writeln!(self.output, "  {why}")),
            }
        }
    }
}

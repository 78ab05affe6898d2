//! Clusters of the other S3 servers that Plinth is measured against. Like Plinth's, each keeps an acknowledged object
//! when two of its nodes are lost.

use crate::cluster::{Cluster, Scheme, printed, write};
use crate::endpoint::Endpoint;
use crate::load::{self, Operation, Plan};
use crate::meter::Servers;
use serde_json::json;
use std::path::Path;
use std::process::Command;

/// The address that `bench/own-network` gives the loopback device: in a container, MinIO's nodes refuse 127.0.0.1.
const HOST: &str = "192.0.2.1";
/// Keys for servers that nothing outside the bench's network can reach.
const ACCESS_KEY: &str = "bench";
const SECRET_KEY: &str = "bench-secret";
/// MinIO's key for SSE-S3: a name, and 32 bytes in Base64.
const MINIO_KMS_KEY: &str = "bench:YmVuY2gtYmVuY2gtYmVuY2gtYmVuY2gtYmVuY2gtMTI=";
/// The bucket of all rows. SeaweedFS has volumes of its own for each bucket, and the first write makes them.
pub const BUCKET: &str = "bench";

/// Another S3 server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// Five processes with one drive each, code 3+2.
    Minio,
    /// The same with SSE-S3 for every object.
    MinioEncrypted,
    /// A master, a filer with S3, and three volume servers: three copies, each synced.
    Seaweed,
}

/// The port of a cluster's S3 endpoint, and the ports after it.
#[derive(Clone, Copy)]
struct Ports(u16);

impl Ports {
    fn port(self, number: u16) -> u16 {
        self.0 + number
    }

    fn address(self, number: u16) -> String {
        format!("{HOST}:{}", self.port(number))
    }
}

impl Peer {
    /// All of them.
    pub const ALL: [Peer; 3] = [Peer::Minio, Peer::MinioEncrypted, Peer::Seaweed];

    /// Returns its name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Peer::Minio => "MinIO",
            Peer::MinioEncrypted => "MinIO, SSE-S3",
            Peer::Seaweed => "SeaweedFS",
        }
    }

    /// Asks its program, in the folder `programs`, for the version.
    pub fn version(self, programs: &Path) -> Result<String, String> {
        let (program, question) = if self == Peer::Seaweed { ("weed", "version") } else { ("minio", "--version") };
        let answer = printed(Command::new(programs.join(program)).arg(question))?;
        // "minio version RELEASE.2025-01-20T14-49-07Z …" and "version 30GB 4.18 …".
        Ok(answer.split_whitespace().nth(2).unwrap_or("unknown").into())
    }

    /// Starts a cluster in a new folder, and waits until it has stored an object.
    pub async fn start(self, programs: &Path, folder: &Path, port: u16, scheme: Scheme) -> Result<Cluster, String> {
        if tokio::net::TcpListener::bind((HOST, 0)).await.is_err() {
            return Err("the peers need a network of their own: use make bench-peers, or bench/own-network".into());
        }
        let key = rcgen::generate_simple_self_signed([HOST.into()]).map_err(|error| error.to_string())?;
        let (ports, ca_pem) = (Ports(port), (scheme != Scheme::Http).then(|| key.cert.pem()));
        let protocol = if scheme == Scheme::Http { "http" } else { "https" };
        let endpoint = Endpoint::new(&format!("{protocol}://{}", ports.address(0)), ca_pem, ACCESS_KEY, SECRET_KEY);
        let mut cluster = Cluster::new(folder, endpoint.clone());
        if let Some(certificate) = &endpoint.ca_pem {
            write(&folder.join("certs/public.crt"), certificate)?;
            write(&folder.join("certs/private.key"), &key.signing_key.serialize_pem())?;
        }
        let program = |name: &str| {
            let mut command = Command::new(programs.join(name));
            command.env_clear().env("HOME", folder).current_dir(folder);
            command
        };
        match self {
            Peer::Seaweed => start_seaweed(&mut cluster, || program("weed"), folder, ports).await?,
            _ => self.start_minio(&mut cluster, || program("minio"), folder, ports, protocol)?,
        }
        let first = Plan { prefix: "first/".into(), ..Plan::new(Operation::Fill, &endpoint, BUCKET, 1, 1 << 20, 1) };
        let stores = async || match load::run(first.clone(), &Servers::default()).await?.errors.pop_first() {
            Some((error, _)) => Err(error),
            None => Ok(()),
        };
        cluster.wait_until(stores).await?;
        Ok(cluster)
    }

    fn start_minio(
        self,
        cluster: &mut Cluster,
        minio: impl Fn() -> Command,
        folder: &Path,
        ports: Ports,
        protocol: &str,
    ) -> Result<(), String> {
        write(&folder.join("certs/CAs/.keep"), "")?;
        let drive = |node: u16| format!("{protocol}://{}{}/drive{node}", ports.address(node), folder.display());
        for node in 0..5 {
            let mut command = minio();
            command.args(["server", "--certs-dir", "certs", "--address", &ports.address(node)]).args((0..5).map(drive));
            command.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
            command.envs([("MINIO_UPDATE", "off"), ("MINIO_CALLHOME_ENABLE", "off"), ("MINIO_BROWSER", "off")]);
            // The first allows drives on the root file system.
            command.envs([("MINIO_CI_CD", "1"), ("MINIO_STORAGE_CLASS_STANDARD", "EC:2")]);
            if self == Peer::MinioEncrypted {
                command.envs([("MINIO_KMS_SECRET_KEY", MINIO_KMS_KEY), ("MINIO_KMS_AUTO_ENCRYPTION", "on")]);
            }
            cluster.spawn(&format!("s{node}"), &mut command)?;
        }
        Ok(())
    }
}

async fn start_seaweed(
    cluster: &mut Cluster,
    weed: impl Fn() -> Command,
    folder: &Path,
    ports: Ports,
) -> Result<(), String> {
    let credentials = json!([{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]);
    let identity = json!({"name": "bench", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]});
    write(&folder.join("s3.json"), &json!({"identities": [identity]}).to_string())?;
    let master = format!("-master={}", ports.address(1));
    let server = |role: &str, number: u16| {
        let mut command = weed();
        command.args([role, "-ip", HOST, &format!("-port={}", ports.port(number))]);
        command
    };
    let settings = ["-mdir=.", "-peers=none", "-telemetry=false", "-defaultReplication=002", "-volumeSizeLimitMB=8000"];
    cluster.spawn("master", server("master", 1).args(settings))?;
    for number in 3..6 {
        let name = format!("s{number}");
        write(&folder.join(&name).join(".keep"), "")?;
        cluster
            .spawn(&name, server("volume", number).args([&master, "-max=100", "-preStopSeconds=0", "-dir", &name]))?;
    }
    let mut filer = server("filer", 2);
    filer.args([&master, "-localSocket=filer.sock", "-s3", "-s3.config=s3.json", "-s3.localSocket=s3.sock"]);
    filer.args(["-s3.port.iceberg=0", "-s3.ip.bind", HOST, &format!("-s3.port={}", ports.port(0))]);
    if cluster.endpoint.ca_pem.is_some() {
        filer.args(["-s3.cert.file=certs/public.crt", "-s3.key.file=certs/private.key"]);
    }
    cluster.spawn("filer", &mut filer)?;
    // SeaweedFS syncs only where a rule of its filer says so. The shell waits for ever for a server that is not there.
    let listens =
        async || tokio::net::TcpStream::connect(ports.address(0)).await.map(drop).map_err(|it| it.to_string());
    cluster.wait_until(listens).await?;
    let rule = folder.join("rule");
    write(&rule, "fs.configure -locationPrefix=/buckets/ -fsync -apply\n")?;
    #[allow(clippy::disallowed_methods, reason = "the input of another program")]
    let rule = std::fs::File::open(rule).map_err(|error| error.to_string())?;
    let answer = printed(weed().args(["shell", &master, "-filer", &ports.address(2)]).stdin(rule))?;
    if !answer.split_whitespace().collect::<String>().contains("\"fsync\":true") {
        return Err(format!("SeaweedFS did not take the rule to sync: {answer}"));
    }
    Ok(())
}

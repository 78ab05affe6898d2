//! `plinth connect`: fills a client's settings in with a cluster's endpoint, region and CA.
//!
//! The templates are in `connect/`. A line that begins with `?` is printed only if there is a CA. `docs/connecting.md`
//! shows those for S3.

use crate::answers::ClientSettings;
use crate::commands::invocation::{Invocation, Run};
use crate::init::https::AUTHORITY_FILE;
use crate::operate::Session;
use plinth_admin::report::Report;
use plinth_console::settings::origin_of;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use std::path::PathBuf;

const CLIENTS: [(&str, &str); 8] = [
    ("spark", include_str!("connect/spark.txt")),
    ("trino", include_str!("connect/trino.txt")),
    ("duckdb", include_str!("connect/duckdb.txt")),
    ("clickhouse", include_str!("connect/clickhouse.txt")),
    ("pyiceberg", include_str!("connect/pyiceberg.txt")),
    ("boto3", include_str!("connect/boto3.txt")),
    ("aws", include_str!("connect/aws.txt")),
    ("rclone", include_str!("connect/rclone.txt")),
];

/// What each engine needs beyond that to use the Iceberg catalog.
const CATALOGS: [(&str, &str); 5] = [
    ("spark", include_str!("connect/spark-catalog.txt")),
    ("trino", include_str!("connect/trino-catalog.txt")),
    ("duckdb", include_str!("connect/duckdb-catalog.txt")),
    ("clickhouse", include_str!("connect/clickhouse-catalog.txt")),
    ("pyiceberg", include_str!("connect/pyiceberg-catalog.txt")),
];

/// The options of `plinth connect`.
#[derive(Debug, clap::Args)]
pub struct ConnectArgs {
    /// The client. It takes its key from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    #[arg(value_parser = CLIENTS.map(|(name, _)| name))]
    client: String,
    /// Adds an engine's settings for the Iceberg catalog of this bucket.
    #[arg(long, value_name = "BUCKET")]
    warehouse: Option<String>,
    /// The address that clients use, such as a load balancer's [default: that of the first gateway].
    #[arg(long, value_name = "URL", value_parser = origin_of)]
    endpoint: Option<String>,
    /// The region. With it and --endpoint, no cluster is asked [default: that of the first gateway].
    #[arg(long)]
    region: Option<String>,
    /// The file of the endpoint's CA on the client's machine [default: s3-ca.crt beside the profile, if it is there].
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
}

impl ConnectArgs {
    fn fill(&self, endpoint: &str, region: &str, own_ca: Option<PathBuf>) -> Result<Report, Error> {
        let (scheme, host) = endpoint.split_once("://").unwrap_or_default();
        let ca = self.ca.clone().or(own_ca).filter(|_| scheme == "https");
        let ca = ca.map(|file| std::path::absolute(&file).unwrap_or(file).display().to_string());
        let values = [
            ("{endpoint}", endpoint),
            ("{host}", host),
            ("{region}", region),
            ("{warehouse}", self.warehouse.as_deref().unwrap_or_default()),
            ("{ca}", ca.as_deref().unwrap_or_default()),
            ("{tls}", if scheme == "https" { "true" } else { "false" }),
        ];
        // The values go into shell commands, SQL, XML and Python, whose rules for quotes differ.
        if let Some((_, odd)) = values
            .iter()
            .find(|(_, value)| value.contains(|one: char| !one.is_alphanumeric() && !"/:._-+@[] ".contains(one)))
        {
            return Err(Error::new(
                ErrorCode::CommandLine,
                format!("{odd:?} has a character that a client's settings would misread"),
            ));
        }
        if self.warehouse.is_some() && CATALOGS.iter().all(|(name, _)| *name != self.client) {
            return Err(Error::new(ErrorCode::CommandLine, format!("{} reads no Iceberg catalog", self.client)));
        }
        let templates = CLIENTS.iter().chain(CATALOGS.iter().filter(|_| self.warehouse.is_some()));
        let lines = templates.filter(|(name, _)| *name == self.client).flat_map(|(_, text)| text.split_inclusive('\n'));
        let template = String::from_iter(
            lines.filter(|line| ca.is_some() || !line.starts_with('?')).map(|line| line.trim_start_matches('?')),
        );
        let text = values.iter().fold(template, |text, (name, value)| text.replace(name, value));
        Ok(Report::of(
            ClientSettings { endpoint: endpoint.into(), region: region.into(), ca, text: text.clone() },
            text,
        ))
    }
}

/// Returns the file of the S3 endpoint's CA, if it lies beside the profile.
pub(super) fn own_ca(invocation: &Invocation) -> Option<PathBuf> {
    let file = invocation.choice.file().ok()?.with_file_name(AUTHORITY_FILE);
    plinth_local::files::exists(&file).then_some(file)
}

/// Returns the endpoint and the region of the first gateway.
pub(super) async fn first_gateway(invocation: &Invocation, session: &Session) -> Result<(String, String), Error> {
    if !invocation.choice.demo {
        return session.operator.s3_endpoint().await;
    }
    let file = invocation.choice.file()?.with_file_name(crate::profile::DEMO_ENDPOINT_FILE);
    let endpoint = plinth_local::files::read_text(&file).map_err(|error| file_error(&file, error))?;
    Ok((endpoint.trim().to_owned(), "us-east-1".to_owned()))
}

impl Run for ConnectArgs {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        let own_ca = own_ca(invocation);
        if let Some((endpoint, region)) = self.endpoint.as_ref().zip(self.region.as_ref()) {
            return self.fill(endpoint, region, own_ca);
        }
        invocation.on_cluster(async |session| {
            let (endpoint, region) = first_gateway(invocation, session).await?;
            self.fill(self.endpoint.as_ref().unwrap_or(&endpoint), self.region.as_ref().unwrap_or(&region), own_ca)
        })
    }
}

//! `plinth demo`: runs a whole cluster in one process, with the real roles and code paths.
//!
//! Nodes reach each other without sockets. The S3 socket, the console, the metadata nodes' sockets for operators and the
//! observability sockets are on loopback. All data is in one folder, which is deleted at Ctrl-C unless `--keep` names
//! it.

pub mod corrupt;
mod kept;
pub mod nodes;
pub mod selftest;

use crate::answers;
use crate::init::shards::SHARDS_MAX;
use crate::init::{self, Laid, Plan};
use crate::output::{OutputFormat, print_line};
use crate::profile::{DEMO_ENDPOINT_FILE, PROFILE_FILE, Profile};
use clap::Args;
use kept::Kept;
use nodes::{BUCKET, Demo, plan};
use plinth_admin::iam::requests::CreateKey;
use plinth_admin::operations::Operation;
use plinth_diagnostics::answer::Document;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_local::quantities::Unit;
use plinth_node::config::ScrubSection;
use plinth_node::logging;
use plinth_protocol::Hidden;
use selftest::{SelfTest, Step};
use std::path::{Path, PathBuf};
use tokio::time::Instant;

/// Options of `plinth demo`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Keeps the data in this folder: empty, absent, or that of an earlier demo, which is then started again.
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Object shards of a new demo, 1 to 16, as in `plinth init cluster`; 1 without this option.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=SHARDS_MAX))]
    shards: Option<u64>,
    /// Writes the lines to paste into this file too.
    #[arg(long)]
    env_file: Option<PathBuf>,
    /// Seconds within which everything that is stored is verified again. A real cluster takes 21 days.
    #[arg(long, default_value_t = 300, value_parser = Unit::Seconds.within::<u64>(ScrubSection::SECONDS))]
    scrub_seconds: u64,
    /// Exits after the self-test, with 0 if it passed.
    #[arg(long)]
    exit_after_selftest: bool,
}

/// Runs the demo until Ctrl-C or SIGTERM.
pub async fn run(args: DemoArgs, output: OutputFormat) -> Result<(), Error> {
    logging::start_demo().map_err(|text| Error::new(ErrorCode::Logging, text))?;
    let thrown_away = args.keep.is_none();
    let folder = match &args.keep {
        Some(folder) => folder.clone(),
        None => std::env::temp_dir().join(format!("plinth-demo-{}", std::process::id())),
    };
    if thrown_away {
        files::make_own_folder(&folder).map_err(|error| file_error(&folder, error))?;
    }
    let human = output.is_for_people();
    let result = Box::pin(run_in(&args, &folder, human)).await;
    if thrown_away && files::exists(&folder) {
        files::remove_tree(&folder).map_err(|error| file_error(&folder, error))?;
    }
    result
}

async fn run_in(args: &DemoArgs, folder: &Path, human: bool) -> Result<(), Error> {
    let started = Instant::now();
    if human {
        let fate = if args.keep.is_some() { "kept" } else { "thrown away at Ctrl-C (keep: --keep DIR)" };
        print_line(&format!("plinth {} demo: loopback only, {fate}", env!("CARGO_PKG_VERSION")));
    }
    let kept = if args.keep.is_some() { kept::find(folder)? } else { None };
    let is_again = kept.is_some();
    let (plan, mut laid) = match kept {
        Some(Kept { plan, laid }) => {
            kept::check_shards(&plan, args.shards)?;
            (plan, laid)
        }
        None => {
            let plan = plan(folder, args.shards.unwrap_or(1)).await?;
            let laid = init::lay(&plan)?;
            (plan, laid)
        }
    };
    let demo = Demo::start(&laid, args.scrub_seconds).await?;
    let profile = publish_profile(&plan, &laid)?;
    if is_again {
        // Secrets are shown once: a demo that is started again gets one more key. The earlier ones go on working.
        (laid.access_key, laid.secret_key) = another_key(&laid.profile).await?;
    }
    let test = SelfTest::new(&demo, &plan, &laid, human, started);
    let outcome = Box::pin(async { serve(args, &plan, &laid, &test.run().await?, human).await }).await;
    demo.stop().await;
    let _ = files::remove(&profile);
    let _ = files::remove(&profile.with_file_name(DEMO_ENDPOINT_FILE));
    outcome
}

/// Prints what a person needs next, and serves the console until a signal comes.
async fn serve(args: &DemoArgs, plan: &Plan, laid: &Laid, steps: &[Step], human: bool) -> Result<(), Error> {
    let (s3, health) = plan.nodes.iter().find_map(|node| Some((node.s3?, node.health))).expect("a demo has a gateway");
    let endpoint = format!("http://{s3}");
    let (link, console) = crate::console::of_demo(plan.folder.join("console"), laid, &endpoint).await?;
    present(args, [endpoint, format!("http://{health}/metrics"), link], laid, steps, human)?;
    if !args.exit_after_selftest {
        tokio::select! {
            biased;
            ended = crate::process::wait_for_signal() => ended?,
            () = console => {}
        }
        if human {
            print_line("stopping");
        }
    }
    Ok(())
}

/// Makes one more access key, as an operator does.
async fn another_key(profile: &Path) -> Result<(String, Hidden<String>), Error> {
    let description = Some("made by plinth demo".to_string());
    let create = CreateKey { account: "root".into(), description, ..CreateKey::default() };
    let work = async |session: &crate::operate::Session| create.run(&session.operator).await;
    let key = crate::operate::run(profile, true, OutputFormat::Table, None, work).await?.answer;
    Ok((key.access_key, key.secret_key.into()))
}

/// Leaves the operator's profile and the S3 endpoint where `plinth --demo` finds them.
fn publish_profile(plan: &Plan, laid: &Laid) -> Result<PathBuf, Error> {
    let environment: Vec<(String, String)> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let folder = Profile::demo_folder(&environment);
    files::make_own_folder(&folder).map_err(|error| file_error(&folder, error))?;
    let (s3, file) =
        (plan.nodes.iter().find_map(|node| node.s3).expect("a demo has a gateway"), folder.join(DEMO_ENDPOINT_FILE));
    files::write_secret(&file, format!("http://{s3}").as_bytes()).map_err(|error| file_error(&file, error))?;
    let file = folder.join(PROFILE_FILE);
    // What an earlier demo's commands learned is not about this one.
    let _ = files::remove(&file.with_extension("voters"));
    let profile = Profile::load(&laid.profile)?;
    let text =
        toml::to_string_pretty(&profile).map_err(|error| Error::new(ErrorCode::NotLaidOut, error.to_string()))?;
    files::write_secret(&file, text.as_bytes()).map_err(|error| file_error(&file, error))?;
    Ok(file)
}

fn present(
    args: &DemoArgs,
    [endpoint, metrics, console]: [String; 3],
    laid: &Laid,
    steps: &[Step],
    human: bool,
) -> Result<(), Error> {
    let exports = format!(
        "export AWS_ACCESS_KEY_ID={} AWS_SECRET_ACCESS_KEY={} AWS_DEFAULT_REGION=us-east-1 AWS_ENDPOINT_URL={endpoint}\n",
        laid.access_key, *laid.secret_key
    );
    if let Some(file) = &args.env_file {
        files::write_secret(file, exports.as_bytes()).map_err(|error| file_error(file, error))?;
    }
    if !human {
        let selftest =
            steps.iter().map(|step| answers::SelftestStep { text: step.text.clone(), ms: step.milliseconds });
        let answer = answers::Demo {
            s3: endpoint,
            bucket: BUCKET.into(),
            region: "us-east-1".into(),
            access_key: laid.access_key.clone(),
            secret_key: laid.secret_key.to_string(),
            metrics,
            console,
            selftest: selftest.collect(),
        };
        print_line(&Document::of(&answer).0.to_string());
        return Ok(());
    }
    let program = std::env::current_exe().unwrap_or_default();
    let folder = program.parent().unwrap_or(&program).display().to_string().replace('\'', r"'\''");
    print_line(&format!("\n  Console      {console}   (signs in once)"));
    print_line(&format!("  S3 endpoint  {endpoint}   region us-east-1   bucket {BUCKET}"));
    print_line(&format!("  Access key   {}   Secret key  {} (shown once)", laid.access_key, *laid.secret_key));
    print_line(&format!("  Metrics      {metrics}"));
    print_line(&format!("  Paste into a second terminal:\n    {exports}    export PATH='{folder}':\"$PATH\""));
    print_line(
        "  An AWS CLI before 1.29 or 2.13, such as Debian 12's, also needs --endpoint-url \"$AWS_ENDPOINT_URL\".",
    );
    print_line(
        "  Connect:   plinth --demo connect duckdb   (or spark, trino, clickhouse, pyiceberg, boto3, aws, rclone)",
    );
    print_line(&format!("  Tables:    plinth --demo connect duckdb --warehouse {BUCKET}"));
    print_line("  Break it:  plinth --demo node stop s1 && plinth --demo status");
    Ok(())
}

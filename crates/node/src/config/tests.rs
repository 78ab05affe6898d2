//! Tests of the loading and validation of a node's configuration.

use super::*;

fn write(text: &str) -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("plinth.toml");
    plinth_local::files::write_public(&file, text.as_bytes()).unwrap();
    (folder, file)
}

#[test]
fn default_text_loads_and_holds_every_key() {
    let (_folder, file) = write(&default_text());
    let config = Config::load(&file, &[]).unwrap();
    assert_eq!(config.gateway.region, "us-east-1");
}

#[test]
fn domains_and_proxies_that_could_match_nothing_are_refused() {
    for (good, bad, key) in [
        ("base_domains = []", "base_domains = [\"s3.example.com:9000\"]", "gateway.base_domains"),
        ("base_domains = []", "base_domains = [\"*.example.com\"]", "gateway.base_domains"),
        ("base_domains = []", "base_domains = [\"web.example.net\"]", "gateway.website_domains"),
        ("192.0.2.7", "proxy.example.com", "gateway.trusted_proxies"),
    ] {
        let (_folder, file) = write(&default_text().replace(good, bad));
        assert!(Config::load(&file, &[]).unwrap_err().to_string().contains(key), "{bad}");
    }
}

#[test]
fn paths_are_absolute_wherever_the_file_was_named_from() {
    let (_folder, file) = write(&default_text());
    let config = Config::load(&file, &[]).unwrap().with_absolute_paths(Path::new("nodes/s1"));
    assert_eq!(config.storage.disks, [file.parent().unwrap().join("d0")], "an absolute path stays");
    let mut config = config;
    config.storage.disks = vec!["d0".into()];
    let disk = config.with_absolute_paths(Path::new("nodes/s1")).storage.disks.remove(0);
    assert!(disk.is_absolute() && disk.ends_with("nodes/s1/d0"), "{}", disk.display());
}

#[test]
fn unknown_key_is_named_with_line_and_nearest() {
    let text = default_text().replace("region =", "regoin =");
    let line = text.lines().position(|line| line.starts_with("regoin")).unwrap() + 1;
    let (_folder, file) = write(&text);
    let error = Config::load(&file, &[]).unwrap_err().to_string();
    assert!(
        error.contains(&format!("plinth.toml:{line}: unknown key `gateway.regoin`; nearest is `gateway.region`")),
        "{error}"
    );
}

#[test]
fn what_cannot_work_is_refused_before_it_is_tried() {
    for (good, bad, says) in [
        ("listen = \"127.0.0.1:7000\"", "listen = \"nonsense\"", "transport.listen: \"nonsense\""),
        ("listen = \"127.0.0.1:9002\"", "listen = \"127.0.0.1:7000\"", "observability.listen: 127.0.0.1:7000 is taken"),
        ("level = \"info\"", "level = \"inof\"", "log.level: \"inof\""),
        ("advertise = \"127.0.0.1:7000\"", "advertise = \"0.0.0.0:7000\"", "transport.advertise: \"0.0.0.0:7000\""),
        ("body_bytes_max = 1073741824", "body_bytes_max = 33554431", "gateway.body_bytes_max"),
        ("\"storage\"", "\"stroage\"", "plinth.toml:3: unknown variant `stroage`"),
        ("place = \"VN/danang\"", "place = \"SG\"", "gateway.event_targets: search-index: SG is outside"),
        ("place = \"VN/saigon\"", "", "gateway.replication_targets: saigon: its place is not stated"),
        ("name = \"s1\"\n", "", "node.name is missing"),
        ("incarnation = 1", "incarnation = \"x\"", "wants an integer, not a string"),
    ] {
        let text = default_text();
        assert!(text.contains(good), "{good}");
        let (_folder, file) = write(&text.replacen(good, bad, 1));
        let error = Config::load(&file, &[]).unwrap_err().to_string();
        assert!(error.contains(says), "{error} says not {says}");
    }
}

#[test]
fn o1_p9_the_defaults_of_new_buckets_can_be_set() {
    let (_folder, file) = write(&default_text().replace("BucketOwnerEnforced", "ObjectWriter"));
    let open = [("PLINTH__S3__DEFAULT_BLOCK_PUBLIC_ACCESS".to_string(), "false".to_string())];
    let s3 = Config::load(&file, &open).unwrap().s3;
    assert_eq!((s3.default_object_ownership, s3.default_block_public_access), (OwnershipName::ObjectWriter, false));
}

#[test]
fn environment_wins_and_is_checked() {
    let (_folder, file) = write(&default_text());
    let set = |name: &str, value: &str| vec![(name.to_string(), value.to_string())];
    let config = Config::load(&file, &set("PLINTH__GATEWAY__REGION", "hanoi")).unwrap();
    assert_eq!(config.gateway.region, "hanoi");
    assert!(Config::load(&file, &set("PLINTH__GATEWAY__REGOIN", "hanoi")).is_err());
    assert!(Config::load(&file, &set("PLINTH__STORAGE__SEGMENT_BYTES", "17")).is_err());
}

#[test]
fn others_dial_what_is_advertised_or_listened_on_but_no_wildcard() {
    let advertised = |listen: &str, advertise: Option<&str>| {
        let mut config: Config = toml::from_str(&default_text()).unwrap();
        (config.transport.listen, config.transport.advertise) = (listen.into(), advertise.map(str::to_string));
        config.advertised()
    };
    assert_eq!(advertised("10.0.0.1:7000", None).as_deref(), Some("10.0.0.1:7000"));
    assert_eq!(advertised("0.0.0.0:7000", Some("s1.dc:7000")).as_deref(), Some("s1.dc:7000"));
    for listen in ["0.0.0.0:7000", "[::]:7000", "127.0.0.1:0"] {
        assert_eq!(advertised(listen, None), None, "{listen}");
    }
}

#[test]
fn deliberate_faults_are_refused_beyond_the_loopback() {
    let skewed = vec![("PLINTH__TEST__CLOCK_OFFSET_MS".to_string(), "-1200000".to_string())];
    let (_folder, file) = write(&default_text());
    assert_eq!(Config::load(&file, &skewed).unwrap().test.clock_offset_ms, -1_200_000);
    for (good, bad) in [
        ("listen = \"127.0.0.1:7000\"", "listen = \"10.0.0.1:7000\""),
        ("listen = \"127.0.0.1:9002\"", "listen = \"0.0.0.0:9002\""),
        ("1@127.0.0.1:7001", "1@meta.example:7001"),
    ] {
        assert!(default_text().contains(good), "{good}");
        let (_folder, file) = write(&default_text().replacen(good, bad, 1));
        let error = Config::load(&file, &skewed).unwrap_err().to_string();
        assert!(error.contains("loopback"), "{error}");
        Config::load(&file, &[]).unwrap();
    }
}

#[test]
fn every_size_and_duration_can_be_written_with_its_unit() {
    let with_unit = |line: &str| match line.split_once(" = ").map(|(key, count)| (key, count, Unit::of_setting(key))) {
        Some((key, count, Some(Unit::Seconds))) => format!("{key} = \"{count} seconds\"\n"),
        Some((key, count, Some(_))) => format!("{key} = \"{count} B\"\n"),
        _ => format!("{line}\n"),
    };
    let (_folder, file) = write(&default_text());
    let plain = Config::load(&file, &[]).unwrap();
    plinth_local::files::write_public(&file, default_text().lines().map(with_unit).collect::<String>().as_bytes())
        .unwrap();
    assert_eq!(Config::load(&file, &[]).unwrap(), plain);
    let cache = |value: &str| Config::load(&file, &[("PLINTH__META__CACHE_BYTES".to_string(), value.to_string())]);
    assert_eq!(cache("10GiB").unwrap().meta.cache_bytes, 10 << 30);
    assert!(cache("10G").unwrap_err().to_string().contains("meta.cache_bytes: 10G is ambiguous"));
}

#[test]
fn later_files_win() {
    let (folder, file) = write(&default_text());
    plinth_local::files::make_folder(&folder.path().join("conf.d")).unwrap();
    plinth_local::files::write_public(&folder.path().join("conf.d/10.toml"), b"[log]\nlevel = \"debug\"\n").unwrap();
    assert_eq!(Config::load(&file, &[]).unwrap().log.level, "debug");
}

#[test]
fn an_injected_fault_must_have_a_known_name() {
    let (_folder, file) = write(&default_text().replacen("127.0.0.1:9002", "0.0.0.0:9002", 1));
    let load = |name: &str| Config::load(&file, &[("PLINTH__TEST__INJECT".to_string(), name.to_string())]);
    assert_eq!(load("SkipSync").unwrap().test.inject, "SkipSync");
    assert!(load("SkipSink").unwrap_err().to_string().contains("SkipSync: "));
}

#[test]
fn a_bad_value_is_blamed_on_the_file_that_has_it() {
    let (folder, file) = write(&default_text());
    plinth_local::files::make_folder(&folder.path().join("conf.d")).unwrap();
    let extra = |name: &str, text: &str| {
        plinth_local::files::write_public(&folder.path().join("conf.d").join(name), text.as_bytes()).unwrap()
    };
    extra("20.toml", "[log]\nlevel = \"debug\"\n");
    for bad in ["[scrub]\nevery_seconds = 0\n", "[s3]\ndefault_object_ownership = \"nobody\"\n"] {
        extra("10.toml", bad);
        let error = Config::load(&file, &[]).unwrap_err().to_string();
        assert!(error.contains("conf.d/10.toml") && !error.contains("plinth.toml"), "{error}");
    }
}

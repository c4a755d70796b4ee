use std::fs;
use std::path::Path;
use std::time::Duration;

use clap::{Args, Command, FromArgMatches};

use super::value::Peer;
use super::*;

fn from_file(text: &str) -> Result<Config, String> {
    let mut config = Config::default();
    file::apply(&mut config, "kontiki.toml", text).map_err(|error| error.to_string())?;
    config.check().map_err(|error| error.to_string())?;
    Ok(config)
}

fn error_for(text: &str) -> String {
    from_file(text).expect_err("rejected")
}

fn flags(arguments: &[&str]) -> ConfigArgs {
    let command = ConfigArgs::augment_args(Command::new("node").no_binary_name(true));
    let matches = command.try_get_matches_from(arguments).expect("known flags");
    ConfigArgs::from_arg_matches(&matches).expect("readable")
}

#[test]
fn file_sets_every_value_type() {
    let config = from_file(
        r#"
        id = 2
        dir = "/data"
        peer = ["1=a:7101", "3=[::1]:7103"]
        bootstrap = true
        memory = "512MiB"
        log-keep = 1048576
        election-timeout = "1s"
        log-format = "json"
        "#,
    )
    .expect("valid config");
    assert_eq!(config.id, Some(2));
    assert_eq!(config.dir.as_deref(), Some(Path::new("/data")));
    assert_eq!(config.peer[1], Peer { id: 3, address: "[::1]:7103".to_owned() });
    assert!(config.bootstrap);
    assert_eq!((config.memory, config.log_keep), (Size(512 << 20), Size(1 << 20)));
    assert_eq!(config.election_timeout, Duration::from_secs(1));
    assert_eq!(config.log_format, LogFormat::Json);
    assert_eq!(config.maxclients, Config::default().maxclients);
}

#[test]
fn unknown_key_reports_line_and_suggestion() {
    assert_eq!(
        error_for("id = 1\n\nelectoin-timeout = \"1s\"\n"),
        "kontiki.toml:3: unknown key `electoin-timeout`\nhint: did you mean `election-timeout`?"
    );
    assert_eq!(
        error_for("log_keep = 1"),
        "kontiki.toml:1: unknown key `log_keep`\nhint: did you mean `log-keep`?"
    );
    assert_eq!(
        error_for("[raft]\nheartbeat = \"10ms\""),
        "kontiki.toml:1: unknown key `raft`\n\
         hint: there are no sections: all keys are top-level"
    );
    assert_eq!(
        error_for("colour = \"blue\""),
        "kontiki.toml:1: unknown key `colour`\nhint: `kontiki config --defaults` prints all keys"
    );
}

#[test]
fn invalid_value_reports_line() {
    for (text, problem) in [
        ("id = 0", "kontiki.toml:1: id: expected a number from 1 to 18446744073709551615, not 0"),
        (
            "\nid = \"1\"",
            "kontiki.toml:2: id: expected a number from 1 to 18446744073709551615, not \"1\"",
        ),
        (
            "maxclients = -5",
            "kontiki.toml:1: maxclients: expected a number from 1 to 18446744073709551615, not -5",
        ),
        (
            "memory = \"2 parsecs\"",
            "kontiki.toml:1: memory: expected a number of bytes such as \"64KiB\", \"256MiB\" or \"2GiB\", not \"2 parsecs\"",
        ),
        (
            "heartbeat = 30",
            "kontiki.toml:1: heartbeat: expected a time with its unit such as \"150ms\", \"5s\" or \"2m\", not 30",
        ),
        ("insecure = \"yes\"", "kontiki.toml:1: insecure: expected true or false, not \"yes\""),
        ("peer = [\"a:1\"]", "kontiki.toml:1: peer: expected \"ID=HOST:PORT\", not \"a:1\""),
        ("listen = 1979-05-27", "kontiki.toml:1: listen: expected a text, not a datetime"),
        ("requirepass = \"\"", "kontiki.toml:1: requirepass: expected a non-empty text in quotes"),
    ] {
        assert_eq!(error_for(text), problem);
    }
    assert!(error_for("id = 1\nid = 2").starts_with("kontiki.toml:2: duplicate key"));
    assert!(error_for("id = \n").starts_with("kontiki.toml:1: "));
}

#[test]
fn rejects_conflicting_settings() {
    for (text, key) in [
        ("heartbeat = \"60ms\"", "heartbeat"),
        ("tls-key = \"k\"", "tls-certificate"),
        ("tls-peer-certificates = true", "tls-peer-certificates"),
        ("requirepass = \"a\"\nrequirepass-file = \"b\"", "requirepass"),
        ("peer = [\"2=a:1\", \"2=b:1\"]", "peer"),
        ("segment-bytes = \"1MiB\"", "segment-bytes"),
    ] {
        assert!(error_for(text).starts_with(&format!("{key}: ")), "{text}: {}", error_for(text));
    }
}

#[test]
fn flags_override_environment_and_file() {
    let file = tempfile("memory = \"1MiB\"\nlog-keep = \"1MiB\"\nheartbeat = \"1ms\"\n");
    let environment = [("KONTIKI_MEMORY", "2MiB"), ("KONTIKI_LOG_KEEP", "2MiB"), ("HOME", "/")];
    let environment = environment.map(|(name, text)| (name.to_owned(), text.to_owned()));
    let config = Config::load(Some(&file), environment, &flags(&["--memory", "3MiB"]));
    fs::remove_file(&file).expect("exists");
    let config = config.expect("valid config");
    assert_eq!((config.memory, config.log_keep), (Size(3 << 20), Size(2 << 20)));
    assert_eq!(config.heartbeat, Duration::from_millis(1));
}

#[test]
fn parses_repeated_boolean_and_invalid_flags() {
    let none: [(String, String); 0] = [];
    let load = |arguments: &[&str]| Config::load(None, none.clone(), &flags(arguments));
    let config =
        load(&["--peer", "1=a:1", "--peer=2=b:2,3=c:3", "--bootstrap"]).expect("valid config");
    assert_eq!(config.peer.iter().map(|peer| peer.id).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(config.bootstrap);
    assert!(!load(&["--insecure", "--insecure=false"]).expect("valid config").insecure);
    assert_eq!(load(&["--id", "1", "--id", "2"]).expect("the last one").id, Some(2));
    let error = load(&["--request-timeout", "5"]).expect_err("rejected").to_string();
    assert!(error.starts_with("--request-timeout: expected a time"), "{error}");
    let environment = [("KONTIKI_ID".to_owned(), "one".to_owned())];
    let error = Config::load(None, environment, &ConfigArgs::default()).expect_err("rejected");
    assert!(error.to_string().starts_with("KONTIKI_ID: expected a number"), "{error}");
    let derived = ConfigArgs::default().with("id", "7");
    assert_eq!(Config::load(None, none, &derived).expect("valid config").id, Some(7));
}

#[test]
fn reads_secrets_from_files() {
    let path = tempfile("swordfish\nsecond line\n");
    let config = Config { requirepass_file: Some(path.clone()), ..Config::default() };
    assert_eq!(config.password(), Ok(Some(Secret::new("swordfish"))));
    fs::write(&path, "\n").expect("writable");
    assert!(config.password().is_err(), "an empty password protects nothing");
    fs::remove_file(&path).expect("exists");
    assert!(config.password().is_err());
    assert_eq!(Config::default().password(), Ok(None));
    let config = Config { cluster_secret: Some("s".to_owned()), ..Config::default() };
    assert_eq!(config.shared_secret(), Ok(Some(Secret::new("s"))));
}

#[test]
fn old_secret_is_accepted_while_its_file_exists() {
    let path = tempfile("former\n");
    let config = Config {
        cluster_secret: Some("s".to_owned()),
        cluster_secret_old_file: Some(path.clone()),
        ..Config::default()
    };
    assert_eq!(config.shared_secret(), Ok(Some(Secret::new("s").with_previous("former"))));
    fs::write(&path, "\n").expect("writable");
    assert!(config.shared_secret().is_err(), "an empty secret protects nothing");
    fs::remove_file(&path).expect("exists");
    assert_eq!(config.shared_secret(), Ok(Some(Secret::new("s"))));
}

#[test]
fn differences_exclude_reloadable_settings() {
    let changed = from_file("memory = \"1GiB\"\nrequirepass = \"other\"").expect("valid config");
    assert_eq!(Config::default().differences(&changed), ["memory"]);
}

#[test]
fn printed_defaults_round_trip() {
    let printed = defaults_toml();
    assert_eq!(from_file(&printed), Ok(Config::default()));
    let uncommented: String = printed
        .lines()
        .filter_map(|line| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')))
        .map(|line| format!("{line}\n"))
        .collect();
    let mut config = Config::default();
    file::apply(&mut config, "printed", &uncommented).expect("every line is valid");
    for key in keys() {
        assert!(uncommented.contains(&format!("{} = ", key.name)), "{} is missing", key.name);
        if let Some(default) = (key.show)(&Config::default()) {
            assert_eq!((key.show)(&config), Some(default), "{}", key.name);
        }
    }
}

#[test]
fn examples_are_valid() {
    for key in keys() {
        let text = format!("{} = {}", key.name, key.example);
        file::apply(&mut Config::default(), "example", &text).expect("valid");
    }
}

#[test]
fn formats_values_as_toml() {
    for (text, shown) in [
        ("memory = \"1024KiB\"", "\"1MiB\""),
        ("memory = 1025", "\"1025B\""),
        ("memory = \"3 GiB\"", "\"3GiB\""),
        ("retry-after = \"1500ms\"", "\"1500ms\""),
        ("retry-after = \"120s\"", "\"2m\""),
        ("advertise = \"a\\\"b\"", "'a\"b'"),
    ] {
        let config = from_file(text).expect("valid config");
        let name = text.split(' ').next().expect("a key");
        let key = keys().find(|key| key.name == name).expect("known");
        assert_eq!((key.show)(&config).as_deref(), Some(shown), "{text}");
    }
}

#[test]
fn accepts_zero_where_it_disables() {
    let config =
        from_file("scrub-interval = \"0s\"\ncheck-interval = \"0ms\"\nsnapshot-rate = 0\n");
    let config = config.expect("valid config");
    assert!(config.scrub_interval.0.is_zero() && config.check_interval.0.is_zero());
    assert_eq!(config.snapshot_rate.0, Size(0));
    assert!(error_for("memory = 0").contains("a number of bytes"));
    assert!(error_for("heartbeat = \"0s\"").contains("a time"));
}

#[test]
fn idle_timeout_is_whole_seconds() {
    for (text, seconds) in [("timeout = 0", 0), ("timeout = 300", 300), ("timeout = \"5m\"", 300)] {
        let mut config = Config::default();
        file::apply(&mut config, "file", text).expect("valid");
        assert_eq!(config.timeout.0, seconds, "{text}");
    }
    assert!(error_for("timeout = \"1500ms\"").contains("whole seconds"));
    assert!(error_for("notify-keyspace-events = \"KEq\"").contains("letters"));
}

#[test]
fn rejects_conflicting_client_settings() {
    for text in [
        "redis-mode = \"standalone\"\nredirect = \"always\"",
        "tls-listen-cluster = \"127.0.0.1:7461\"",
    ] {
        let mut config = Config::default();
        file::apply(&mut config, "file", text).expect("each is valid");
        assert!(config.check().is_err(), "{text}");
    }
}

/// `KONTIKI_REWRITE=1 cargo test -p kontiki documented` regenerates the page, and the names that the
/// chart accepts.
#[test]
fn keys_are_documented() {
    let names = keys().map(|key| key.name);
    let sizes = keys().filter(|key| key.placeholder == Some("SIZE"));
    for (file, expected) in [
        ("docs/reference/settings.md", reference_markdown()),
        ("dist/helm/kontiki/settings.txt", names.flat_map(|name| [name, "\n"]).collect()),
        ("dist/helm/kontiki/size-settings.txt", sizes.flat_map(|key| [key.name, "\n"]).collect()),
    ] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file);
        if std::env::var_os("KONTIKI_REWRITE").is_some() {
            fs::write(&path, &expected).expect("writable");
        }
        assert!(
            fs::read_to_string(&path).unwrap_or_default() == expected,
            "{file} is out of date\nhint: KONTIKI_REWRITE=1 cargo test -p kontiki documented"
        );
    }
}

fn tempfile(text: &str) -> PathBuf {
    use std::sync::atomic::{AtomicU32, Ordering};
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let name = format!("kontiki-config-{}-{number}", std::process::id());
    let path = std::env::temp_dir().join(name);
    fs::write(&path, text).expect("writable");
    path
}

/// The example configuration in docs/operate/deploy.md must parse, with the credentials that it
/// takes from security.md.
#[test]
fn hosts_example_parses() {
    let pages = [
        include_str!("../../../../docs/operate/deploy.md"),
        include_str!("../../../../docs/operate/security.md"),
    ];
    let blocks = pages.map(|page| {
        page.split("```").find_map(|block| block.strip_prefix("toml\n")).expect("settings")
    });
    let mut config = Config::default();
    file::apply(&mut config, "docs/operate/deploy.md", &blocks.concat()).expect("known keys");
    config.check().expect("consistent settings");
    assert_eq!(config.members().expect("a valid template").len(), 3);
}

#[test]
fn durations_need_a_unit_and_fit_the_timers() {
    use super::value::{Setting, Value};

    let read = |text: &str| std::time::Duration::read(&Value::Untyped(text.to_owned()));
    for text in ["1us", "150ms", "90s", "2m", "24h"] {
        assert_eq!(read(text).unwrap().to_toml(), Some(format!("{text:?}")));
    }
    assert_eq!(read("5 s"), read("5000ms"));
    for text in ["", "30", "0s", "-1s", "1ns", "5M", "9999999999h", "99999999999999999999s"] {
        assert!(read(text).is_err(), "{text}");
    }
}

#[test]
fn sizes_take_the_units_of_redis() {
    let sizes = [("2gb", 2 << 30), ("2G", 2_000_000_000), ("3 MB", 3 << 20), ("2gib", 2 << 30)];
    for (text, bytes) in sizes {
        assert_eq!(super::parse_size(text), Ok(bytes), "{text}");
    }
    for text in ["gb", "1.5gb", "1 2", "99999999999gb"] {
        assert!(super::parse_size(text).is_err(), "{text}");
    }
}

#[test]
fn port_keeps_the_host_of_listen() {
    for (listen, expected) in [("0.0.0.0:7001", "0.0.0.0:9"), ("[::]", "[::]:9"), ("h", "h:9")] {
        let environment = [("KONTIKI_LISTEN".to_owned(), listen.to_owned())];
        let config = Config::load(None, environment, &ConfigArgs::default().with("port", "9"));
        assert_eq!(config.expect("valid").listen.as_deref(), Some(expected));
    }
}

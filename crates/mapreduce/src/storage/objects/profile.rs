//! AWS profiles in `~/.aws/credentials` and `~/.aws/config`, as written by `aws configure`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;

/// A profile's settings, by name.
#[derive(Debug, Default)]
pub(super) struct Profile {
    name: String,
    settings: BTreeMap<String, String>,
}

/// Settings that indicate credentials from an external provider, which are unsupported.
const EXTERNAL_PROVIDERS: [&str; 5] =
    ["role_arn", "sso_session", "sso_start_url", "credential_process", "login_session"];

impl Profile {
    /// Loads the profile named in the environment, or else `default`. Returns `None` if no profile
    /// is named and there is no default one.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or the named profile does not exist.
    pub(super) fn of(variable: impl Fn(&str) -> Option<String>) -> io::Result<Option<Self>> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let named = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
        let name = named.clone().unwrap_or_else(|| "default".to_owned());
        let file = |variable_with_path: &str, below_home: &str| {
            let own = variable(variable_with_path).map(PathBuf::from);
            own.or_else(|| Some(PathBuf::from(variable("HOME")?).join(below_home)))
        };
        let config = file("AWS_CONFIG_FILE", ".aws/config");
        let credentials = file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials");
        let (mut settings, mut is_there) = (BTreeMap::new(), false);
        // The credentials file is read last, so it takes precedence.
        for path in [&config, &credentials].into_iter().flatten() {
            let text = match fs::read_to_string(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => {
                    let why = format!("cannot read {}: {error}", path.display());
                    return Err(io::Error::new(error.kind(), why));
                }
                Ok(text) => text,
            };
            is_there |= read_section(&text, &name, &mut settings);
        }
        match (is_there, named) {
            (true, _) => Ok(Some(Self { name, settings })),
            (false, None) => Ok(None),
            (false, Some(name)) => {
                let shown = |path: &Option<PathBuf>| {
                    path.as_ref().map_or("-".into(), |path| path.display().to_string())
                };
                let (config, credentials) = (shown(&config), shown(&credentials));
                let why = format!("there is no AWS profile {name} in {credentials} and {config}");
                Err(io::Error::new(io::ErrorKind::InvalidInput, why))
            }
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the access key id and the secret access key.
    ///
    /// # Errors
    /// Fails if the profile has no static credentials.
    pub(super) fn key(&self) -> io::Result<(&str, &str)> {
        if let Some(key) = self.get("aws_access_key_id").zip(self.get("aws_secret_access_key")) {
            return Ok(key);
        }
        let name = &self.name;
        let fetched = EXTERNAL_PROVIDERS.into_iter().find(|setting| self.get(setting).is_some());
        let why = match fetched {
            None => format!("the AWS profile {name} has no aws_access_key_id"),
            Some(setting) => format!(
                "the AWS profile {name} uses an unsupported credential provider ({setting})\nhint: eval \"$(aws configure \
                 export-credentials --profile {name} --format env)\" exports the credentials"
            ),
        };
        Err(io::Error::new(io::ErrorKind::InvalidInput, why))
    }
}

/// Adds the settings of the section `[name]` or `[profile name]`. Returns whether it exists.
fn read_section(text: &str, name: &str, settings: &mut BTreeMap<String, String>) -> bool {
    let (mut is_there, mut is_inside) = (false, false);
    for line in text.lines() {
        let is_nested = line.starts_with([' ', '\t']);
        let line = line.trim();
        if line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(section) = line.strip_prefix('[').and_then(|line| line.split(']').next()) {
            let section = section.trim();
            let of_profile = section.strip_prefix("profile").map(str::trim);
            is_inside = section == name || of_profile == Some(name);
            is_there |= is_inside;
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_inside && !is_nested)
        {
            // Strip a trailing comment.
            let value = value.split(" #").next().unwrap_or(value).trim();
            settings.insert(name.trim().to_lowercase(), value.to_owned());
        }
    }
    is_there
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_read_from_both_files() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::create_dir(folder.path().join(".aws")).expect("made");
        let write = |name: &str, text: &str| {
            fs::write(folder.path().join(".aws").join(name), text).expect("written");
        };
        write(
            "config",
            "[default]\nregion = eu-west-1\n# no\n[profile work]\nregion=eu-north-1 # here\ns3 =\n  \
             region = x\nendpoint_url = http://127.0.0.1:1\n[profile sso]\nsso_session = me\n",
        );
        write(
            "credentials",
            "[default]\naws_access_key_id = A\naws_secret_access_key = b/c=\n[work]\n\
             AWS_ACCESS_KEY_ID=W\naws_secret_access_key=w\naws_session_token=t\n",
        );
        let home = folder.path().to_string_lossy().into_owned();
        let profile = |name: Option<&str>| {
            Profile::of(|variable| match variable {
                "HOME" => Some(home.clone()),
                "AWS_PROFILE" => name.map(str::to_owned),
                _ => None,
            })
        };
        let default = profile(None).expect("read").expect("there");
        assert_eq!(default.key().expect("a key"), ("A", "b/c="));
        assert_eq!(default.get("region"), Some("eu-west-1"));
        let work = profile(Some("work")).expect("read").expect("there");
        assert_eq!(work.key().expect("a key"), ("W", "w"));
        assert_eq!(work.get("region"), Some("eu-north-1"));
        assert_eq!(work.get("endpoint_url"), Some("http://127.0.0.1:1"));
        let sso = profile(Some("sso")).expect("read").expect("there");
        assert!(sso.key().expect_err("no key").to_string().contains("export-credentials"));
        let absent = profile(Some("absent")).expect_err("there is none").to_string();
        assert!(absent.contains("no AWS profile absent"), "{absent}");
        assert!(Profile::of(|_| None).expect("nothing to read").is_none());
    }
}

//! AWS profiles in `~/.aws/credentials` and `~/.aws/config`, as written by `aws configure`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;

/// A profile's settings, by name.
#[derive(Debug, Default)]
pub(super) struct AwsProfile {
    name: String,
    settings: BTreeMap<String, String>,
}

/// Settings that indicate credentials from an external provider, which are unsupported.
const EXTERNAL_PROVIDERS: [&str; 5] =
    ["role_arn", "sso_session", "sso_start_url", "credential_process", "login_session"];

impl AwsProfile {
    /// Loads the profile named in the environment, or else `default`. Returns `None` if no profile
    /// is named and there is no default one.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or the named profile does not exist.
    pub(super) fn load(variable: impl Fn(&str) -> Option<String>) -> io::Result<Option<Self>> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let requested = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
        let name = requested.clone().unwrap_or_else(|| "default".to_owned());
        let file = |path_variable: &str, default_path: &str| {
            let explicit = variable(path_variable).map(PathBuf::from);
            explicit.or_else(|| Some(PathBuf::from(variable("HOME")?).join(default_path)))
        };
        let config = file("AWS_CONFIG_FILE", ".aws/config");
        let credentials = file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials");
        let (mut settings, mut exists) = (BTreeMap::new(), false);
        // The credentials file is read last, so it takes precedence.
        for path in [&config, &credentials].into_iter().flatten() {
            let text = match fs::read_to_string(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => {
                    let message = format!("cannot read {}: {error}", path.display());
                    return Err(io::Error::new(error.kind(), message));
                }
                Ok(text) => text,
            };
            exists |= read_section(&text, &name, &mut settings);
        }
        match (exists, requested) {
            (true, _) => Ok(Some(Self { name, settings })),
            (false, None) => Ok(None),
            (false, Some(name)) => {
                let display = |path: &Option<PathBuf>| {
                    path.as_ref().map_or("-".into(), |path| path.display().to_string())
                };
                let (config, credentials) = (display(&config), display(&credentials));
                let message =
                    format!("there is no AWS profile {name} in {credentials} and {config}");
                Err(io::Error::new(io::ErrorKind::InvalidInput, message))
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
    pub(super) fn credentials(&self) -> io::Result<(&str, &str)> {
        if let Some(key) = self.get("aws_access_key_id").zip(self.get("aws_secret_access_key")) {
            return Ok(key);
        }
        let name = &self.name;
        let provider = EXTERNAL_PROVIDERS.into_iter().find(|setting| self.get(setting).is_some());
        let message = match provider {
            None => format!("the AWS profile {name} has no aws_access_key_id"),
            Some(setting) => format!(
                "the AWS profile {name} uses an unsupported credential provider ({setting})\nhint: eval \"$(aws configure \
                 export-credentials --profile {name} --format env)\" exports the credentials"
            ),
        };
        Err(io::Error::new(io::ErrorKind::InvalidInput, message))
    }
}

/// Adds the settings of the section `[name]` or `[profile name]`. Returns whether it exists.
fn read_section(text: &str, name: &str, settings: &mut BTreeMap<String, String>) -> bool {
    let (mut exists, mut in_section) = (false, false);
    for line in text.lines() {
        let is_nested = line.starts_with([' ', '\t']);
        let line = line.trim();
        if line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(section) = line.strip_prefix('[').and_then(|line| line.split(']').next()) {
            let section = section.trim();
            let profile_name = section.strip_prefix("profile").map(str::trim);
            in_section = section == name || profile_name == Some(name);
            exists |= in_section;
        } else if let Some((name, value)) =
            line.split_once('=').filter(|_| in_section && !is_nested)
        {
            // Strip a trailing comment.
            let value = value.split(" #").next().unwrap_or(value).trim();
            settings.insert(name.trim().to_lowercase(), value.to_owned());
        }
    }
    exists
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_profile_from_both_files() {
        let dir = tempfile::tempdir().expect("temp dir");
        fs::create_dir(dir.path().join(".aws")).expect("created");
        let write = |name: &str, text: &str| {
            fs::write(dir.path().join(".aws").join(name), text).expect("written");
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
        let home = dir.path().to_string_lossy().into_owned();
        let profile = |name: Option<&str>| {
            AwsProfile::load(|variable| match variable {
                "HOME" => Some(home.clone()),
                "AWS_PROFILE" => name.map(str::to_owned),
                _ => None,
            })
        };
        let default = profile(None).expect("read").expect("present");
        assert_eq!(default.credentials().expect("a key"), ("A", "b/c="));
        assert_eq!(default.get("region"), Some("eu-west-1"));
        let work = profile(Some("work")).expect("read").expect("present");
        assert_eq!(work.credentials().expect("a key"), ("W", "w"));
        assert_eq!(work.get("region"), Some("eu-north-1"));
        assert_eq!(work.get("endpoint_url"), Some("http://127.0.0.1:1"));
        let sso = profile(Some("sso")).expect("read").expect("present");
        assert!(sso.credentials().expect_err("no key").to_string().contains("export-credentials"));
        let absent = profile(Some("absent")).expect_err("missing profile").to_string();
        assert!(absent.contains("no AWS profile absent"), "{absent}");
        assert!(AwsProfile::load(|_| None).expect("nothing to read").is_none());
    }
}

//! A profile in AWS's shared files, by default `~/.aws/credentials` and `~/.aws/config`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kvproto_messages::brpb::S3;

use crate::environment::Environment;
use crate::{Error, Result};

const DEFAULT_PROFILE: &str = "default";
/// The settings with which AWS's tools get credentials in ways that are not implemented here.
const UNSUPPORTED_SETTINGS: [&str; 4] = [
    "credential_process",
    "sso_session",
    "sso_start_url",
    "web_identity_token_file",
];

type Settings = BTreeMap<String, String>;

pub(super) struct Profile {
    name: String,
    /// The settings of all profiles, by their names.
    profiles: BTreeMap<String, Settings>,
}

impl Profile {
    /// Reads the profile that the option or `AWS_PROFILE` names, or else the default one.
    pub(super) fn select(config: &S3, environment: &Environment) -> Profile {
        // A request with keys has resolved its profile on the machine of the client.
        let name = match config.get_profile() {
            name if !name.is_empty() && config.access_key.is_empty() => name,
            _ => environment.get("AWS_PROFILE").unwrap_or(DEFAULT_PROFILE),
        };

        let mut profiles = BTreeMap::new();
        // The second file overrides the first.
        let files = [
            ("AWS_CONFIG_FILE", ".aws/config"),
            ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"),
        ];
        for (variable, default) in files {
            let in_home = environment
                .get("HOME")
                .map(|home| Path::new(home).join(default));

            // A service may have a home directory that it cannot read.
            if let Some(path) = environment.get(variable).map(PathBuf::from).or(in_home)
                && let Ok(text) = std::fs::read_to_string(path)
            {
                parse(&text, &mut profiles);
            }
        }

        Profile {
            name: name.to_owned(),
            profiles,
        }
    }

    pub(super) fn get(&self, setting: &str) -> Option<&str> {
        let settings = self.profiles.get(&self.name)?;

        settings.get(setting).map(String::as_str)
    }

    /// Sets the keys and the role of `config` to those of the profile, if it has any.
    pub(super) fn fill_credentials(&self, config: &mut S3) -> Result<()> {
        if self.name == DEFAULT_PROFILE && !self.profiles.contains_key(DEFAULT_PROFILE) {
            return Ok(());
        }

        let source_name = self.get("source_profile").unwrap_or(&self.name);
        let Some(source) = self.profiles.get(source_name) else {
            let text = format!("no readable file has the AWS profile {source_name:?}");
            return Err(Error::Invalid(text));
        };

        // Without this check, the job would run under another identity than the profile's.
        let has_keys = source.contains_key("aws_access_key_id");
        let has_unsupported = UNSUPPORTED_SETTINGS
            .iter()
            .any(|name| source.contains_key(*name));
        let chains_roles = source_name != self.name && source.contains_key("role_arn");
        if !has_keys && (has_unsupported || chains_roles) {
            return Err(Error::Invalid(format!(
                "the AWS profile {source_name:?} has no keys; set them in the environment, as \
                 printed by: aws configure export-credentials --format env"
            )));
        }

        let setting = |name: &str| source.get(name).cloned().unwrap_or_default();
        config.access_key = setting("aws_access_key_id");
        config.secret_access_key = setting("aws_secret_access_key");
        config.session_token = setting("aws_session_token");

        if let Some(role_arn) = self.get("role_arn")
            && config.role_arn.is_empty()
        {
            config.role_arn = role_arn.to_owned();
            config.external_id = self.get("external_id").unwrap_or_default().to_owned();
        }
        Ok(())
    }
}

/// Adds the settings in an INI file to `profiles`.
fn parse(text: &str, profiles: &mut BTreeMap<String, Settings>) {
    let mut section = String::new();

    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        if line.starts_with(['#', ';']) {
            continue;
        }

        if let Some((title, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            // The file `config` has `[profile NAME]` where `credentials` has `[NAME]`.
            section = title
                .trim()
                .trim_start_matches("profile ")
                .trim()
                .to_owned();
            profiles.entry(section.clone()).or_default();
        } else if let Some((name, value)) = line.split_once('=')
            && let Some(settings) = profiles.get_mut(&section)
        {
            settings.insert(name.trim().to_lowercase(), value.trim().to_owned());
        }
    }
}

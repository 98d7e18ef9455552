//! A node's settings. Flags override `STATOR_*` variables, which override the settings file, which
//! overrides the defaults.
//!
//! Each layer maps names to raw strings. Only the effective value is parsed, and it keeps its source for
//! error messages and `--print-config`.

mod layers;
mod memory;
mod secret;
mod settings;
mod tls;

pub(crate) use layers::{Layers, OTLP_VARIABLE, Source, misspelt_variables};
pub(crate) use secret::{
    SecretSource, WEAK_SECRET_WARNING, admin_token, admin_token_from_env, client_key_from_env,
    derive_from_passphrase, generate, is_guessable, secret_from_env,
};
pub(crate) use settings::{EngineChoice, LogFormat, RespListener, Settings, render};
pub(crate) use tls::TlsSettings;

/// A setting with a name and a default, which any layer may set.
pub(crate) struct SettingSpec {
    /// The name in the settings file and after `--`.
    pub(crate) name: &'static str,
    /// The default; empty for none.
    pub(crate) default: &'static str,
}

/// All settings, in the order in which `--print-config` shows them.
pub(crate) const SETTINGS: &[SettingSpec] = &[
    SettingSpec { name: "name", default: "" },
    SettingSpec { name: "data", default: "stator-data" },
    SettingSpec { name: "init", default: "false" },
    SettingSpec { name: "join", default: "" },
    SettingSpec { name: "advertise", default: "" },
    SettingSpec { name: "zone", default: "" },
    SettingSpec { name: "region", default: "" },
    SettingSpec { name: "weight", default: "100" },
    SettingSpec { name: "peer", default: "127.0.0.1:7410" },
    SettingSpec { name: "http", default: "127.0.0.1:7411" },
    SettingSpec { name: "resp", default: "127.0.0.1:7412" },
    SettingSpec { name: "admin_port", default: "" },
    SettingSpec { name: "no_auth", default: "false" },
    SettingSpec { name: "tls", default: "" },
    SettingSpec { name: "tls_cert", default: "" },
    SettingSpec { name: "tls_key", default: "" },
    SettingSpec { name: "tls_ca", default: "" },
    SettingSpec { name: "tls_client_ca", default: "" },
    SettingSpec { name: "audit_log", default: "" },
    SettingSpec { name: "audit_writes", default: "false" },
    SettingSpec { name: "partitions", default: "1024" },
    SettingSpec { name: "replicas", default: "3" },
    SettingSpec { name: "strong_databases", default: "false" },
    SettingSpec { name: "shards", default: "0" },
    SettingSpec { name: "engine", default: "disk" },
    SettingSpec { name: "max_requests", default: "4096" },
    SettingSpec { name: "request_timeout", default: "2s" },
    SettingSpec { name: "max_key_bytes", default: "65536" },
    SettingSpec { name: "max_object_bytes", default: "8388608" },
    SettingSpec { name: "max_buckets", default: "10000" },
    SettingSpec { name: "max_hint_bytes", default: "8589934592" },
    SettingSpec { name: "cache_bytes", default: "" },
    SettingSpec { name: "scrub_interval", default: "168h" },
    SettingSpec { name: "change_retention", default: "86400" },
    SettingSpec { name: "background_bytes_per_second", default: "134217728" },
    SettingSpec { name: "disk_reserve", default: "" },
    SettingSpec { name: "slow_request_ms", default: "500" },
    SettingSpec { name: "shutdown_delay", default: "0" },
    SettingSpec { name: "otlp_endpoint", default: "" },
    SettingSpec { name: "trace_ratio", default: "0.01" },
    SettingSpec { name: "log", default: "info,fjall=warn,lsm_tree=warn" },
    SettingSpec { name: "log_format", default: "text" },
];

/// The setting for the path of the cluster secret file. The file's contents are never printed.
pub(crate) const SECRET_FILE: &str = "secret_file";

pub(crate) fn variable_name(name: &str) -> String {
    format!("STATOR_{}", name.to_ascii_uppercase())
}

pub(crate) fn flag_name(name: &str) -> String {
    format!("--{}", name.replace('_', "-"))
}

//! A node's settings. Flags override `STATOR_*` variables, which override the settings file, which
//! overrides the defaults.
//!
//! Every layer provides texts by name. Only the text that takes effect is parsed, so that an error can
//! say where the wrong text came from, and `--print-config` where each right one did.

mod layers;
mod memory;
mod secret;
mod settings;
mod tls;

pub(crate) use layers::{Layers, OTLP_VARIABLE, Source, misspelt_variables};
pub(crate) use secret::{
    GUESSABLE, SecretSource, admin_token, admin_token_of_environment, client_key_of_environment,
    generate, is_guessable, of_passphrase, secret_of_environment,
};
pub(crate) use settings::{EngineChoice, LogFormat, RespListener, Settings, print};
pub(crate) use tls::TlsSettings;

/// A setting with a name and a default, which any layer may set.
pub(crate) struct Known {
    /// The name in the settings file and after `--`.
    pub(crate) name: &'static str,
    /// The default; empty for none.
    pub(crate) default: &'static str,
}

/// All settings, in the order in which `--print-config` shows them.
pub(crate) const KNOWN: &[Known] = &[
    Known { name: "name", default: "" },
    Known { name: "data", default: "stator-data" },
    Known { name: "init", default: "false" },
    Known { name: "join", default: "" },
    Known { name: "advertise", default: "" },
    Known { name: "zone", default: "default" },
    Known { name: "weight", default: "100" },
    Known { name: "peer", default: "127.0.0.1:7410" },
    Known { name: "http", default: "127.0.0.1:7411" },
    Known { name: "resp", default: "127.0.0.1:7412" },
    Known { name: "tls", default: "optional" },
    Known { name: "tls_cert", default: "" },
    Known { name: "tls_key", default: "" },
    Known { name: "tls_ca", default: "" },
    Known { name: "tls_client_ca", default: "" },
    Known { name: "audit_log", default: "" },
    Known { name: "audit_writes", default: "false" },
    Known { name: "partitions", default: "1024" },
    Known { name: "replicas", default: "3" },
    Known { name: "strong_databases", default: "false" },
    Known { name: "shards", default: "0" },
    Known { name: "engine", default: "disk" },
    Known { name: "max_requests", default: "4096" },
    Known { name: "request_timeout", default: "2s" },
    Known { name: "max_key_bytes", default: "65536" },
    Known { name: "max_object_bytes", default: "8388608" },
    Known { name: "max_buckets", default: "10000" },
    Known { name: "max_hint_bytes", default: "8589934592" },
    Known { name: "cache_bytes", default: "" },
    Known { name: "scrub_interval", default: "3600" },
    Known { name: "change_retention", default: "86400" },
    Known { name: "background_bytes_per_second", default: "134217728" },
    Known { name: "disk_reserve", default: "" },
    Known { name: "slow_request_ms", default: "500" },
    Known { name: "shutdown_delay", default: "0" },
    Known { name: "otlp_endpoint", default: "" },
    Known { name: "trace_ratio", default: "0.01" },
    Known { name: "log", default: "info,fjall=warn,lsm_tree=warn" },
    Known { name: "log_format", default: "text" },
];

/// The setting that names the file with the cluster secret, whose content is never printed.
pub(crate) const SECRET_FILE: &str = "secret_file";

pub(crate) fn variable(name: &str) -> String {
    format!("STATOR_{}", name.to_ascii_uppercase())
}

pub(crate) fn flag(name: &str) -> String {
    format!("--{}", name.replace('_', "-"))
}

//! Validates the command line and turns it into a plan.

use std::num::NonZeroUsize;

use rand::RngCore;
use serde_json::{Value, json};
use stator_bench::{Distribution, LoadPlan, Mix, RespTargets, Servers, Targets};
use stator_client::{Credentials, Endpoint, Tls};

use crate::cli::{BenchArgs, Protocol, Target};
use crate::config::client_key_from_env;
use crate::failure::Failure;

const DEFAULT_STATOR_RESP_ADDRESS: &str = "127.0.0.1:7412";
const DEFAULT_REDIS_ADDRESS: &str = "127.0.0.1:6379";

/// Builds the load plan and the list of servers to monitor.
pub(super) fn plan(args: &BenchArgs) -> Result<(LoadPlan, Servers), Failure> {
    let protocol = protocol(args);
    validate(args, protocol)?;
    let plan = LoadPlan {
        targets: targets(args, protocol)?,
        bucket: args.bucket.clone(),
        conns: args.conns,
        pipeline: args.pipeline,
        threads: threads(args),
        value_size: args.value_size,
        keys: args.keys,
        prefix: prefix(args),
        distribution: if args.mix == Mix::Load {
            Distribution::Sequential
        } else {
            args.distribution.into()
        },
        zipf_exponent: args.zipf_exponent,
        mix: args.mix,
        fill: needs_fill(args, protocol),
        rate: args.rate,
        warm_up: args.warm_up,
        duration: args.duration,
        slot: args.slot,
    };
    let nodes = match args.target {
        Target::Stator => endpoints(args)?,
        Target::Redis => Vec::new(),
    };
    Ok((plan, Servers { pids: args.pid.clone(), nodes }))
}

fn protocol(args: &BenchArgs) -> Protocol {
    match args.target {
        Target::Redis => Protocol::Resp,
        Target::Stator => args.protocol,
    }
}

fn validate(args: &BenchArgs, protocol: Protocol) -> Result<(), Failure> {
    let is_resp = protocol == Protocol::Resp;
    if args.pipeline.get() > 1 && !is_resp {
        return Err(Failure::usage("--pipeline requires --protocol resp")
            .with_advice("raise --conns instead: each connection has one request in progress"));
    }
    if !args.resp.is_empty() && !is_resp {
        return Err(Failure::usage("--resp requires --protocol resp")
            .with_advice("add --protocol resp, or choose nodes with --endpoint"));
    }
    if args.tls && !is_resp {
        return Err(Failure::usage("--tls requires --protocol resp")
            .with_advice("name endpoints that begin with https://"));
    }
    if args.wait.is_some() && args.target != Target::Redis {
        return Err(Failure::usage("--wait requires --target redis: Stator has no WAIT")
            .with_advice(
                "set how many replicas must acknowledge with `stator bucket set redis.0 w=N`",
            ));
    }
    if args.rate.is_some() && args.mix == Mix::Load {
        return Err(Failure::usage("--mix load can't be combined with --rate")
            .with_advice("omit --rate, or use --mix put"));
    }
    if args.no_fill && args.mix.has_blind_puts() && !is_resp {
        return Err(Failure::usage(
            "with --no-fill, puts don't know the contexts of the keys and would pile up siblings",
        )
        .with_advice("use --mix get or f, use --protocol resp, or omit --no-fill"));
    }
    if args.mix.has_writes() && args.mix != Mix::Load && !is_resp && fewer_keys_than_conns(args) {
        return Err(Failure::usage(format!(
            "{} keys are fewer than {} connections, but each connection writes its own keys",
            args.keys, args.conns
        ))
        .with_advice("raise --keys, or lower --conns"));
    }
    Ok(())
}

fn fewer_keys_than_conns(args: &BenchArgs) -> bool {
    usize::try_from(args.keys.get()).is_ok_and(|keys| keys < args.conns.get())
}

fn targets(args: &BenchArgs, protocol: Protocol) -> Result<Targets, Failure> {
    Ok(match protocol {
        Protocol::Http => Targets::Http(endpoints(args)?),
        Protocol::Resp => {
            let default_address = if args.target == Target::Redis {
                DEFAULT_REDIS_ADDRESS
            } else {
                DEFAULT_STATOR_RESP_ADDRESS
            };
            // Expand a bare `:PORT`, as `--endpoint` does.
            let with_host = |address: &String| match address.strip_prefix(':') {
                Some(port) => format!("127.0.0.1:{port}"),
                None => address.clone(),
            };
            let mut addresses: Vec<String> = args.resp.iter().map(with_host).collect();
            if addresses.is_empty() {
                addresses.push(default_address.to_owned());
            }
            let tls = args.tls.then(|| args.certificates.read()).transpose()?;
            let tls = tls.map(|tls| tls.unwrap_or_else(Tls::system));
            let (dbnum, wait, wait_aof) = (args.dbnum, args.wait, args.wait_aof);
            Targets::Resp(RespTargets {
                addresses,
                dbnum,
                wait,
                wait_aof,
                tls,
                credentials: credentials()?,
            })
        }
        Protocol::Native => {
            let key = client_key_from_env()?.ok_or_else(|| {
                Failure::usage("native connections require the client key, which is not set")
                    .with_advice(
                        "run `stator secret --client` where the cluster's secret is, and pass its \
                         output in STATOR_CLIENT_KEY, or in the file STATOR_CLIENT_KEY_FILE",
                    )
            })?;
            Targets::Native(endpoints(args)?, key)
        }
    })
}

fn endpoints(args: &BenchArgs) -> Result<Vec<Endpoint>, Failure> {
    let credentials = credentials()?;
    let configure = |endpoint: &Endpoint| {
        let endpoint = args.certificates.apply(endpoint.clone())?;
        Ok(match &credentials {
            Some(credentials) => endpoint.signed_in(credentials.clone()),
            None => endpoint,
        })
    };
    args.endpoint.iter().map(configure).collect()
}

fn credentials() -> Result<Option<Credentials>, Failure> {
    Credentials::from_environment().map_err(Failure::usage)
}

fn threads(args: &BenchArgs) -> NonZeroUsize {
    let quarter = || {
        let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        NonZeroUsize::new(processors / 4).unwrap_or(NonZeroUsize::MIN)
    };
    args.threads.unwrap_or_else(quarter).min(args.conns)
}

/// Whether to run the fill phase first. Reads need the keys to exist, and puts need the contexts of any keys
/// left by an earlier run.
fn needs_fill(args: &BenchArgs, protocol: Protocol) -> bool {
    let may_overwrite = args.key_prefix.is_some() && protocol != Protocol::Resp;
    let needs_keys = args.mix.has_reads() || may_overwrite;
    needs_keys && args.mix != Mix::Load && !args.no_fill
}

/// The key prefix: stable for mixes that read existing keys, and random for put-only mixes, which need fresh
/// keys.
fn prefix(args: &BenchArgs) -> String {
    if let Some(prefix) = &args.key_prefix {
        return prefix.clone();
    }
    if args.mix.has_reads() || args.mix == Mix::Load {
        return format!("{}-", args.value_size);
    }
    format!("{:016x}-", rand::rng().next_u64())
}

/// Serialises the load's parameters for the JSON report.
pub(super) fn parameters_json(args: &BenchArgs, plan: &LoadPlan) -> Value {
    let protocol = protocol(args);
    json!({
        "protocol": format!("{protocol:?}").to_lowercase(),
        "target": format!("{:?}", args.target).to_lowercase(),
        "loop": if plan.rate.is_some() { "open" } else { "closed" },
        "rate": plan.rate,
        "connections": plan.conns,
        "pipeline": plan.pipeline,
        "threads": plan.threads,
        "mix": plan.mix.to_string(),
        "keys": plan.keys,
        "distribution": format!("{:?}", plan.distribution).to_lowercase(),
        "zipf_exponent": plan.zipf_exponent,
        "value_bytes_min": plan.value_size.min,
        "value_bytes_max": plan.value_size.max,
        "wait": args.wait,
        "wait_aof": args.wait_aof,
    })
}

/// A one-line description of a load.
pub(super) fn title(args: &BenchArgs) -> String {
    let protocol = format!("{:?}", protocol(args)).to_lowercase();
    let pace = match args.rate {
        Some(rate) => format!("{rate}/s due"),
        None => "closed loop".to_owned(),
    };
    let distribution = format!("{:?}", args.distribution).to_lowercase();
    format!(
        "stator bench --mix {} over {protocol}, {} connections, {pace}, {} keys ({distribution}), {} B",
        args.mix, args.conns, args.keys, args.value_size
    )
}

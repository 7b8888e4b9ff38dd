//! Validation of probes and lifecycle hooks.

use super::Context;
use crate::common::check::{
    Errors, Path, int, invalid_all, list, non_negative, one_of, port_number_or_name, required, some, text,
};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::names;

const MORE_THAN_ONE: &str = "may not specify more than 1 handler type";

pub(crate) fn all(errs: &mut Errors, container: &Value, context: &Context, at: &Path) {
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let Some(probe) = some(container, name) else { continue };
        let path = at.child(name);
        handler(errs, probe, context, &path);
        for count in ["initialDelaySeconds", "timeoutSeconds", "periodSeconds", "successThreshold", "failureThreshold"]
        {
            non_negative(errs, probe, count, &path);
        }

        let grace = int(probe, "terminationGracePeriodSeconds");
        if let Some(seconds) = grace.filter(|seconds| *seconds <= 0) {
            let at = path.child("terminationGracePeriodSeconds");
            errs.push(FieldError::invalid(at, seconds, "must be greater than 0"));
        }
        if name == "readinessProbe" {
            if let Some(seconds) = grace {
                let at = path.child("terminationGracePeriodSeconds");
                errs.push(FieldError::invalid(at, seconds, "must not be set for readinessProbes"));
            }
        } else if let Some(successes) = int(probe, "successThreshold").filter(|successes| *successes != 1) {
            errs.push(FieldError::invalid(path.child("successThreshold"), successes, "must be 1"));
        }
    }
}

pub(crate) fn lifecycle(errs: &mut Errors, container: &Value, context: &Context, at: &Path) {
    let Some(lifecycle) = some(container, "lifecycle") else { return };
    let path = at.child("lifecycle");
    for hook in ["postStart", "preStop"] {
        if let Some(found) = some(lifecycle, hook) {
            handler(errs, found, context, &path.child(hook));
        }
    }

    let Some(signal) = some(lifecycle, "stopSignal").and_then(Value::as_str) else { return };
    match some(context.spec, "os").map(|os| text(os, "name")) {
        None => {
            let detail = "may not be set for containers with empty `spec.os.name`";
            errs.push(FieldError::forbidden(path.child("stopSignal"), detail));
        }
        Some("windows") => one_of(errs, lifecycle, "stopSignal", &path, &["SIGKILL", "SIGTERM"]),
        Some("linux") if !is_linux_signal(signal) => {
            let detail = "must be the name of a signal, such as SIGTERM";
            errs.push(FieldError::invalid(path.child("stopSignal"), signal, detail));
        }
        Some(_) => {}
    }
}

fn is_linux_signal(signal: &str) -> bool {
    const NAMES: &str = "ABRT ALRM BUS CHLD CLD CONT FPE HUP ILL INT IO IOT KILL PIPE POLL PROF PWR QUIT SEGV STKFLT STOP SYS TERM \
        TRAP TSTP TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ RTMIN RTMAX";
    let Some(name) = signal.strip_prefix("SIG") else { return false };
    let is_real_time = |prefix: &str, last: u8| (1..=last).any(|offset| name == format!("{prefix}{offset}"));
    NAMES.split(' ').any(|known| known == name) || is_real_time("RTMIN+", 15) || is_real_time("RTMAX-", 14)
}

/// Exactly one handler type must be set.
fn handler(errs: &mut Errors, holder: &Value, context: &Context, path: &Path) {
    let mut handlers = 0;
    for kind in ["exec", "httpGet", "tcpSocket", "grpc", "sleep"] {
        let Some(action) = some(holder, kind) else { continue };
        let at = path.child(kind);
        handlers += 1;
        if handlers > 1 {
            errs.push(FieldError::forbidden(at, MORE_THAN_ONE));
            continue;
        }

        match kind {
            "exec" => {
                if list(action, "command").is_empty() {
                    errs.push(FieldError::required(at.child("command"), ""));
                }
            }
            "httpGet" => http_get(errs, action, &at),
            "sleep" => {
                let seconds = int(action, "seconds").unwrap_or(0);
                if seconds < 0 || seconds > context.grace_seconds {
                    let detail = format!(
                        "must be non-negative and less than terminationGracePeriodSeconds ({})",
                        context.grace_seconds
                    );
                    errs.push(FieldError::invalid(at, seconds, detail));
                }
            }
            _ => port_number_or_name(errs, action.get("port"), &at.child("port")),
        }
    }

    if handlers == 0 {
        errs.push(FieldError::required(path, "must specify a handler type"));
    }
}

fn http_get(errs: &mut Errors, action: &Value, at: &Path) {
    required(errs, action, "path", at);
    port_number_or_name(errs, action.get("port"), &at.child("port"));
    one_of(errs, action, "scheme", at, &["HTTP", "HTTPS"]);
    for header in list(action, "httpHeaders") {
        let name = text(header, "name");
        invalid_all(errs, &at.child("httpHeaders"), name, names::http_header_name(name));
    }
}

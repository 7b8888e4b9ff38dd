//! Validation of probes and lifecycle hooks.

use super::Context;
use crate::common::check::{
    Errors, Path, int, invalid_all, list, non_negative, one_of, port_number_or_name, required, some, text,
};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::names;

const MORE_THAN_ONE: &str = "may not specify more than 1 handler type";

pub(crate) fn all(errors: &mut Errors, container: &Value, context: &Context, container_path: &Path) {
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let Some(probe) = some(container, name) else { continue };
        let path = container_path.child(name);
        handler(errors, probe, context, &path);
        for key in ["initialDelaySeconds", "timeoutSeconds", "periodSeconds", "successThreshold", "failureThreshold"] {
            non_negative(errors, probe, key, &path);
        }

        let grace = int(probe, "terminationGracePeriodSeconds");
        if let Some(seconds) = grace.filter(|seconds| *seconds <= 0) {
            let grace_path = path.child("terminationGracePeriodSeconds");
            errors.push(FieldError::invalid(grace_path, seconds, "must be greater than 0"));
        }
        if name == "readinessProbe" {
            if let Some(seconds) = grace {
                let grace_path = path.child("terminationGracePeriodSeconds");
                errors.push(FieldError::invalid(grace_path, seconds, "must not be set for readinessProbes"));
            }
        } else if let Some(successes) = int(probe, "successThreshold").filter(|successes| *successes != 1) {
            errors.push(FieldError::invalid(path.child("successThreshold"), successes, "must be 1"));
        }
    }
}

pub(crate) fn lifecycle(errors: &mut Errors, container: &Value, context: &Context, container_path: &Path) {
    let Some(lifecycle) = some(container, "lifecycle") else { return };
    let path = container_path.child("lifecycle");
    for hook in ["postStart", "preStop"] {
        if let Some(hook_spec) = some(lifecycle, hook) {
            handler(errors, hook_spec, context, &path.child(hook));
        }
    }

    let Some(signal) = some(lifecycle, "stopSignal").and_then(Value::as_str) else { return };
    match some(context.spec, "os").map(|os| text(os, "name")) {
        None => {
            let detail = "needs `spec.os.name`";
            errors.push(FieldError::forbidden(path.child("stopSignal"), detail));
        }
        Some("windows") => one_of(errors, lifecycle, "stopSignal", &path, &["SIGKILL", "SIGTERM"]),
        Some("linux") if !is_linux_signal(signal) => {
            let detail = "must be the name of a signal, such as SIGTERM";
            errors.push(FieldError::invalid(path.child("stopSignal"), signal, detail));
        }
        Some(_) => {}
    }
}

fn is_linux_signal(signal: &str) -> bool {
    const NAMES: &str = "ABRT ALRM BUS CHLD CLD CONT FPE HUP ILL INT IO IOT KILL PIPE POLL PROF PWR QUIT SEGV STKFLT STOP SYS TERM \
        TRAP TSTP TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ RTMIN RTMAX";
    let Some(name) = signal.strip_prefix("SIG") else { return false };
    let is_real_time =
        |prefix: &str, max_offset: u8| (1..=max_offset).any(|offset| name == format!("{prefix}{offset}"));
    NAMES.split(' ').any(|standard| standard == name) || is_real_time("RTMIN+", 15) || is_real_time("RTMAX-", 14)
}

/// Exactly one handler type must be set.
fn handler(errors: &mut Errors, parent: &Value, context: &Context, path: &Path) {
    let mut handler_count = 0;
    for kind in ["exec", "httpGet", "tcpSocket", "grpc", "sleep"] {
        let Some(action) = some(parent, kind) else { continue };
        let action_path = path.child(kind);
        handler_count += 1;
        if handler_count > 1 {
            errors.push(FieldError::forbidden(action_path, MORE_THAN_ONE));
            continue;
        }

        match kind {
            "exec" => {
                if list(action, "command").is_empty() {
                    errors.push(FieldError::required(action_path.child("command"), ""));
                }
            }
            "httpGet" => http_get(errors, action, &action_path),
            "sleep" => {
                let seconds = int(action, "seconds").unwrap_or(0);
                if seconds < 0 || seconds > context.grace_seconds {
                    let detail = format!(
                        "must be non-negative and less than terminationGracePeriodSeconds ({})",
                        context.grace_seconds
                    );
                    errors.push(FieldError::invalid(action_path, seconds, detail));
                }
            }
            _ => port_number_or_name(errors, action.get("port"), &action_path.child("port")),
        }
    }

    if handler_count == 0 {
        errors.push(FieldError::required(path, "must specify a handler type"));
    }
}

fn http_get(errors: &mut Errors, action: &Value, path: &Path) {
    required(errors, action, "path", path);
    port_number_or_name(errors, action.get("port"), &path.child("port"));
    one_of(errors, action, "scheme", path, &["HTTP", "HTTPS"]);
    for header in list(action, "httpHeaders") {
        let name = text(header, "name");
        invalid_all(errors, &path.child("httpHeaders"), name, names::http_header_name(name));
    }
}

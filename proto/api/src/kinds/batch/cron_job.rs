//! The CronJob API kind: runs Jobs on a schedule. Source: Kubernetes documentation, "CronJob".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("batch", "v1", "CronJob", CronJob).short("cj").categories("all").status()
}

struct CronJob;

impl Rules for CronJob {
    fn revalidates_metadata(&self) -> bool {
        false
    }

    fn defaults(&self, object: &mut Map) {
        defaults::workloads::cron_job(object);
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::batch::cron_job(errors, object);
    }

    fn validate_new(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::batch::cron_job(errors, object);
        validate::batch::cron_job_name(errors, object);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Schedule", "string", 0, "Schedule in cron format"),
            ("Timezone", "string", 0, "Time zone of the schedule"),
            ("Suspend", "boolean", 0, "Whether new jobs are suspended"),
            ("Active", "integer", 0, "Number of running jobs"),
            ("Last Schedule", "string", 0, "Time since a job was last started"),
            AGE,
            CONTAINERS,
            IMAGES,
            SELECTOR,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let [names, images] = containers(object, &["spec", "jobTemplate", "spec", "template", "spec", "containers"]);
        let suspend = match meta::at(object, &["spec", "suspend"]) {
            Some(Value::Bool(true)) => "True",
            Some(Value::Bool(false)) => "False",
            _ => UNSET,
        };
        let last_schedule = match meta::time_at(object, &["status", "lastScheduleTime"]) {
            Some(_) => since(object, &["status", "lastScheduleTime"], now),
            None => NONE.into(),
        };

        vec![
            text(object, &["spec", "schedule"]),
            text_or(object, &["spec", "timeZone"], NONE),
            suspend.into(),
            meta::list_at(object, &["status", "active"]).len().into(),
            last_schedule.into(),
            age(object, now),
            names,
            images,
            selector(object, &["spec", "jobTemplate", "spec", "selector"]),
        ]
    }

    fn pod_template(&self) -> Option<&'static [&'static str]> {
        Some(&["spec", "jobTemplate", "spec", "template"])
    }
}

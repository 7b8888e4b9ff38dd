//! Selects a project's services by name and profile, and orders them by `depends_on`.

use crate::fields::Fields;
use crate::names::dns_label;
use crate::output::{Condition, Context, Draft};
use crate::shared_pods::host_of;
use crate::{jobs, schedules, unsupported};
use anyhow::{Context as _, bail, ensure};
use std::collections::BTreeMap;

/// The wanted services and their dependencies, in start order, with their names in the file. The services that share a
/// pod are selected together.
pub fn select(context: &mut Context<'_>, mut services: Vec<(String, Fields)>) -> anyhow::Result<Vec<(String, Draft)>> {
    let settings = context.settings;
    let mut enabled = context.project.enabled_services(&settings.profiles);
    for (name, fields) in &mut services {
        if fields.rest.contains_key(jobs::TRIGGERS) {
            fields.path = format!("jobs.{name}");
        }
        fields.texts("profiles")?;
    }

    let wanted = if settings.services.is_empty() { enabled.clone() } else { settings.services.clone() };
    enabled.extend(settings.services.iter().cloned());
    let mut order = Order { services: &services.into_iter().collect(), enabled, path: Vec::new(), done: Vec::new() };
    for name in &wanted {
        order.visit(context, name)?;
    }
    ensure!(!order.done.is_empty(), "every service is in a profile; choose one with --profile");
    Ok(order.done)
}

/// A depth-first walk of `depends_on`.
struct Order<'a> {
    services: &'a BTreeMap<String, Fields>,
    enabled: Vec<String>,
    path: Vec<String>,
    done: Vec<(String, Draft)>,
}

impl Order<'_> {
    fn visit(&mut self, context: &mut Context<'_>, wanted: &str) -> anyhow::Result<()> {
        let name = host_of(self.services, wanted)?;
        if self.done.iter().any(|(done, _)| done == name) {
            return Ok(());
        }
        if self.path.iter().any(|open| open == name) {
            bail!("depends_on forms a cycle: {} -> {name}", self.path.join(" -> "));
        }
        self.services.get(name).with_context(|| match self.path.last() {
            Some(parent) => format!("services.{parent} depends on {name}, which is not defined"),
            None => format!("the service {name} is not defined"),
        })?;

        self.path.push(name.to_owned());
        let mut host = self.draft(context, name, name)?;
        let mut guests = Vec::new();
        for other in self.services.keys().filter(|other| *other != name) {
            if (other == wanted || self.enabled.contains(other)) && host_of(self.services, other)? == name {
                let mut guest = self.draft(context, other, name)?;
                guest.host = Some(host.service.name.clone());
                host.service.depends_on.append(&mut guest.service.depends_on);
                host.service.restarts_with.append(&mut guest.service.restarts_with);
                guests.push((other.clone(), guest));
            }
        }
        self.path.pop();

        self.done.push((name.to_owned(), host));
        self.done.extend(guests);
        Ok(())
    }

    /// Starts the draft of a service in the pod of `host`, and visits its dependencies.
    fn draft(&mut self, context: &mut Context<'_>, name: &str, host: &str) -> anyhow::Result<Draft> {
        let mut draft = Draft::new(&context.project.name, dns_label(name), self.services[name].clone());
        // Only `run` starts it, and its dependencies with it.
        if schedules::is_manual_job(&draft.fields) {
            return Ok(draft);
        }

        for (other, mut settings) in draft.fields.named("depends_on")? {
            if jobs::is_job(&context.project.document["services"][other.as_str()]) {
                if draft.fields.rest.contains_key(jobs::TRIGGERS) {
                    context.warn(format!("{}: only `run` runs that job first, and a schedule does not", settings.path));
                }
                continue;
            }

            let condition = settings.parsed("condition", "a condition such as service_healthy", |text| match text {
                "service_started" => Some(Condition::Started),
                "service_healthy" => Some(Condition::Healthy),
                "service_completed_successfully" => Some(Condition::Completed),
                _ => None,
            })?;
            let condition = condition.unwrap_or(Condition::Started);
            if settings.is_set("restart")? {
                draft.service.restarts_with.push(dns_label(&other));
            }

            let is_needed = settings.flag("required")? != Some(false) || self.enabled.contains(&other);
            let other_host = host_of(self.services, &other)?;
            ensure!(
                condition != Condition::Completed || (other_host == other && other != host),
                "{}: {other} shares a network, so its completion cannot be awaited; use service_started",
                settings.path
            );
            if other_host == host && other != name {
                draft.starts_first |= other == host && condition == Condition::Healthy;
                if other != host && condition == Condition::Healthy {
                    context.warn(format!("{}: both use the network of {host}, so they start together", settings.path));
                }
            } else if is_needed {
                self.visit(context, &other)?;
                draft.service.depends_on.push((dns_label(other_host), condition));
            }
            unsupported::report(context, settings)?;
        }

        for link in draft.fields.clone().texts("links")? {
            let other = link.split(':').next().unwrap_or_default();
            self.visit(context, other)?;
            draft.service.depends_on.push((dns_label(host_of(self.services, other)?), Condition::Started));
        }
        for (other, _) in crate::volumes_from::sources(&mut draft.fields.clone())? {
            let other_host = host_of(self.services, &other)?;
            if other_host != host {
                self.visit(context, &other)?;
                draft.service.depends_on.push((dns_label(other_host), Condition::Started));
            }
        }
        Ok(draft)
    }
}

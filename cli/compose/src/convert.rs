//! Selects and orders a project's services, and converts each.

use crate::fields::Fields;
use crate::load::Project;
use crate::names::{dns_label, selector};
use crate::output::{Condition, Context, Conversion, Draft, Service, Settings};
use crate::{container, files, network, ports, security, unsupported, volumes, workload};
use anyhow::{Context as _, bail, ensure};
use skiff_json::json;
use std::collections::BTreeMap;

pub fn convert(project: &Project, settings: &Settings) -> anyhow::Result<Conversion> {
    let mut top = Fields::new(String::new(), project.document.clone())?;
    let mut context = Context { project, settings, definitions: BTreeMap::new(), result: Conversion::default() };
    for section in ["volumes", "networks", "secrets", "configs"] {
        context.definitions.insert(section, top.named(section)?.into_iter().collect());
    }
    let services = top.named("services")?;
    ensure!(!services.is_empty(), "the file defines no services; put them under `services:`");
    top.rest.retain(|key, _| key != "version" && key != "name");
    unsupported::report(&mut context, top)?;
    context.result.defined = services.iter().map(|(name, _)| dns_label(name)).collect();
    context.share(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": settings.namespace}}));

    let mut drafts = select(&mut context, services)?;
    let dependencies = drafts.iter().flat_map(|(_, draft)| &draft.service.depends_on);
    let jobs: Vec<_> =
        dependencies.filter(|(_, until)| *until == Condition::Completed).map(|(n, _)| n.clone()).collect();
    network::name_services(&mut context, &mut drafts)?;
    for (_, draft) in &mut drafts {
        container::convert(&mut context, draft)?;
        security::convert(&mut context, draft)?;
        volumes::convert(&mut context, draft)?;
        files::convert(&mut context, draft)?;
        network::convert(&mut context, draft)?;
        ports::convert(&mut context, draft)?;
    }
    let mut drafts: Vec<_> = drafts.into_iter().map(|(_, draft)| draft).collect();
    volumes::keep_together(&project.name, &mut drafts);
    for mut draft in drafts {
        let is_job = jobs.contains(&draft.service.name);
        workload::convert(&mut context, &mut draft, is_job)?;
        unsupported::report(&mut context, draft.fields)?;
        context.result.services.push(draft.service);
    }
    let unset = project.variables.unset.borrow();
    let unset = unset.iter().map(|name| format!("the variable {name} is not set, so it is empty; set it in .env"));
    context.result.warnings.splice(..0, unset);
    context.result.check_names()?;
    Ok(context.result)
}

/// The wanted services and their dependencies, in start order, with their names in the file.
fn select(context: &mut Context<'_>, mut all: Vec<(String, Fields)>) -> anyhow::Result<Vec<(String, Draft)>> {
    let settings = context.settings;
    let listed = context.project.variables.values.get("COMPOSE_PROFILES").filter(|_| settings.profiles.is_empty());
    let mut active: Vec<_> = settings.profiles.iter().map(String::as_str).collect();
    active.extend(listed.iter().flat_map(|list| list.split(',')).map(str::trim));
    let mut enabled = Vec::new();
    for (name, fields) in &mut all {
        let profiles = fields.texts("profiles")?;
        if profiles.is_empty() || profiles.iter().any(|one| active.contains(&one.as_str()) || active.contains(&"*")) {
            enabled.push(name.clone());
        }
    }
    let mut order =
        Order { all: all.into_iter().collect(), enabled: enabled.clone(), path: Vec::new(), done: Vec::new() };
    for name in if settings.services.is_empty() { &enabled } else { &settings.services } {
        order.visit(context, name)?;
    }
    ensure!(!order.done.is_empty(), "every service is in a profile; choose one with --profile");
    Ok(order.done)
}

/// A depth-first walk of `depends_on`.
struct Order {
    all: BTreeMap<String, Fields>,
    enabled: Vec<String>,
    path: Vec<String>,
    done: Vec<(String, Draft)>,
}

impl Order {
    fn visit(&mut self, context: &mut Context<'_>, name: &str) -> anyhow::Result<()> {
        if self.done.iter().any(|(done, _)| done == name) {
            return Ok(());
        }
        if self.path.iter().any(|open| open == name) {
            bail!("depends_on forms a cycle: {} -> {name}", self.path.join(" -> "));
        }
        let mut fields = self.all.get(name).cloned().with_context(|| match self.path.last() {
            Some(parent) => format!("services.{parent} depends on {name}, which is not defined"),
            None => format!("the service {name} is not defined"),
        })?;
        self.path.push(name.to_owned());
        let mut service = Service { name: dns_label(name), ..Service::default() };
        for (other, mut settings) in fields.named("depends_on")? {
            let condition = settings.parsed("condition", "a condition such as service_healthy", |text| match text {
                "service_started" => Some(Condition::Started),
                "service_healthy" => Some(Condition::Healthy),
                "service_completed_successfully" => Some(Condition::Completed),
                _ => None,
            })?;
            if settings.is_set("restart")? {
                context.warn(format!("{} is not supported and has no effect", settings.at("restart")));
            }
            if settings.flag("required")? != Some(false) || self.enabled.contains(&other) {
                self.visit(context, &other)?;
                service.depends_on.push((dns_label(&other), condition.unwrap_or(Condition::Started)));
            }
            unsupported::report(context, settings)?;
        }
        for link in fields.clone().texts("links")? {
            self.visit(context, link.split(':').next().unwrap_or_default())?;
        }
        self.path.pop();
        let metadata = json!({"labels": selector(&context.project.name, &service.name)});
        let container = json!({"name": service.name});
        // Docker gives containers neither API credentials nor variables such as DB_PORT=tcp://10.43.0.5:3306.
        let pod = json!({"automountServiceAccountToken": false, "enableServiceLinks": false});
        self.done.push((name.to_owned(), Draft { fields, service, metadata, pod, container }));
        Ok(())
    }
}

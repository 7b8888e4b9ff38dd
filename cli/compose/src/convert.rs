//! Converts each selected service of a project.

use crate::fields::Fields;
use crate::inert::{Claim, Restraint, make_inert};
use crate::load::Project;
use crate::names::{HASH_ANNOTATION, ONE_OFF_LABEL, PART_OF_LABEL, dns_label, hash};
use crate::output::{Context, Conversion, Draft, Settings};
use crate::select::select;
use crate::{
    addresses, colocation, conceal, container, devices, false_spaces, files, lost_variables, network, ports, pre_start,
    schedules, security, service_names, shared_pods, sites, traefik, ulimits, unconcealed, unsupported, volumes,
    volumes_from, workload,
};
use anyhow::ensure;
use skiff_compose_proto::annotations::KEEP_FILES;
use skiff_compose_proto::template::{template, template_mut};
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::BTreeMap;

pub fn convert(project: &Project, settings: &Settings) -> anyhow::Result<Conversion> {
    let labelled = settings.record.has_ingresses.then(|| traefik::with_label_files(project)).transpose()?;
    let project = labelled.as_ref().unwrap_or(project);

    let mut conversion = convert_selected(project, settings).map_err(|error| project.explain(error))?;
    let mut concealing = unconcealed::replaced_anyway(&conversion, settings);
    if !concealing.is_empty() {
        concealing.extend(settings.concealing.iter().cloned());
        return convert(project, &Settings { concealing, ..settings.clone() });
    }

    let settling = settling_services(&conversion, settings);
    if settings.settling.is_empty() && !settling.is_empty() {
        return convert(project, &Settings { settling, ..settings.clone() });
    }

    if !settings.services.is_empty() {
        copy_placement(project, settings, &mut conversion);
    }
    if let Some(restraint) = &settings.restraint {
        for service in &mut conversion.services {
            conversion.warnings.extend(restrain(&mut service.objects, restraint));
        }
        if let Some(networks) = &mut conversion.named_networks {
            networks.retain(|name| !restraint.withholds(&Claim::Network(dns_label(name))));
        }
        // A copy shares no volume with another project, whatever its name.
        conversion.global_claims.retain(|name| settings.claims.contains_key(name));
    }

    for object in conversion.services.iter_mut().flat_map(|service| &mut service.objects) {
        let digest = hash(addresses::without_implied(object).to_string());
        meta::set_annotation(object, HASH_ANNOTATION, &digest);
    }
    Ok(conversion)
}

/// The single replicas that still have the anonymous volumes of several, although their pod is replaced anyway.
fn settling_services(conversion: &Conversion, settings: &Settings) -> Vec<String> {
    let is_settling = |workload: &&Value| {
        let pod = template(workload);
        let key = meta::annotation(pod, KEEP_FILES);
        (workload["spec"]["replicas"] == 1 || workload["spec"]["completions"] == 1)
            && meta::list_at(pod, &["spec", "volumes"]).iter().any(|volume| volume["ephemeral"].is_object())
            && settings.deployed.iter().all(|live| meta::annotation(template(live), KEEP_FILES) != key)
    };
    conversion.objects().filter(is_settling).map(|workload| meta::name(workload).to_owned()).collect()
}

/// Makes the objects of a restored copy inert, and returns the warnings.
pub fn restrain(objects: &mut Vec<Value>, restraint: &Restraint) -> Vec<String> {
    let mut lines = Vec::new();
    objects.retain_mut(|object| {
        let verdict = make_inert(object, restraint);
        lines.extend(verdict.lines(object, &restraint.namespace));
        !verdict.is_left_out
    });
    lines.iter().map(|line| format!("this project is a copy. {line}")).collect()
}

/// A pod's placement depends on all services that share its volumes, and must not change with the selection. An error
/// in one of the others does not concern the selected ones.
fn copy_placement(project: &Project, settings: &Settings, conversion: &mut Conversion) {
    let services = [project.enabled_services(&settings.profiles), settings.services.clone()].concat();
    if let Ok(full_conversion) = convert_selected(project, &Settings { services, ..settings.clone() }) {
        for service in &mut conversion.services {
            let placed = full_conversion
                .services
                .iter()
                .find(|other| other.name == service.name)
                .and_then(|other| other.objects.last());
            let (Some(placed), Some(pod)) = (placed, service.objects.last_mut().and_then(template_mut)) else {
                continue;
            };
            for (part, key) in [("metadata", "labels"), ("spec", "nodeSelector"), ("spec", "affinity")] {
                if let Some(value) = template(placed)[part].get(key) {
                    pod[part][key] = value.clone();
                }
            }
        }
    }
}

fn convert_selected(project: &Project, settings: &Settings) -> anyhow::Result<Conversion> {
    let mut top = Fields::new(String::new(), project.document.clone())?;
    let result = Conversion { record: settings.record.clone(), ..Conversion::default() };
    let mut context = Context { project, settings, definitions: BTreeMap::new(), result };
    for section in ["volumes", "networks", "secrets", "configs"] {
        context.definitions.insert(section, top.named(section)?.into_iter().collect());
    }
    let services = top.named("services")?;
    ensure!(!services.is_empty(), "the file defines no services; put them under `services:`");
    top.rest.retain(|key, _| key != "version" && key != "name" && key != "jobs");
    unsupported::report(&mut context, top)?;
    let deployable = services.iter().filter(|(_, fields)| !schedules::is_manual_job(fields));
    context.result.defined = deployable.map(|(name, _)| dns_label(name)).collect();
    context.share(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": settings.namespace}}));

    context.result.named_networks = Some(network::named_networks(&context)?);

    let selected = select(&mut context, services)?;
    let mut drafts = schedules::expand(&mut context, selected)?;
    service_names::convert(&mut context, &mut drafts)?;
    let mut pods: Vec<Draft> = Vec::new();
    for (_, mut draft) in drafts {
        let steps = pre_start::take(&context, &mut draft)?;
        convert_service(&mut context, &mut draft, &pods)?;
        for step in steps {
            convert_step(&mut context, &mut draft, step, &mut pods)?;
        }

        match pods.iter_mut().find(|pod| Some(&pod.service.name) == draft.host.as_ref()) {
            Some(host) => {
                workload::convert_guest(&mut context, &mut draft)?;
                unsupported::report(&mut context, draft.fields.clone())?;
                shared_pods::join(host, draft)?;
            }
            None => pods.push(draft),
        }
    }

    colocation::find_groups(&mut pods);
    for mut draft in pods {
        addresses::convert(&mut context, &mut draft)?;
        network::open_ports(&mut draft);
        pre_start::mark_service(&context.result.services, &mut draft);
        workload::convert(&mut context, &mut draft)?;
        pre_start::mark_steps(&mut context.result.services, &draft.service);
        unsupported::report(&mut context, draft.fields)?;

        if let Some(whole) = &draft.service.part_of {
            for object in &mut draft.service.objects {
                meta::set_label(object, PART_OF_LABEL, whole);
            }
        }
        if settings.one_off.as_ref() == Some(&draft.service.name) {
            for object in &mut draft.service.objects {
                meta::set_label(object, ONE_OFF_LABEL, "true");
            }
        }
        context.result.services.push(draft.service);
    }

    for path in &settings.rebind {
        let is_mounted = context.result.bind_sources.iter().any(|source| source.starts_with(path));
        ensure!(is_mounted, "--rebind: no service mounts {}", path.display());
    }
    let false_spaces = project.files().iter().filter_map(|file| false_spaces::warning(file));
    for warning in false_spaces.chain(project.misplaced_jobs.iter().cloned()) {
        context.warn_of_key(warning);
    }
    lost_variables::check(&mut context);
    let unset = project.variables.unset.borrow();
    let unset = unset.iter().map(|name| format!("the variable {name} is not set, so it is empty; set it in .env"));
    context.result.variable_warnings = unset.collect();
    context.result.warnings.splice(..0, context.result.variable_warnings.iter().cloned());
    context.result.check_names()?;
    Ok(context.result)
}

/// Adds a step of `pre_start` to the pods, or to the pod of its service.
fn convert_step(
    context: &mut Context<'_>,
    owner: &mut Draft,
    step: Draft,
    pods: &mut Vec<Draft>,
) -> anyhow::Result<()> {
    let is_job = step.host.is_none();
    if is_job && owner.replicas == 0 {
        return Ok(());
    }

    let mut named = [(step.service.name.clone(), step)];
    if is_job {
        service_names::convert(context, &mut named)?;
    }
    let [(name, mut step)] = named;

    let image = &owner.container["image"];
    let has_same_image = *step.fields.rest.entry("image").or_insert_with(|| image.clone()) == *image;
    convert_service(context, &mut step, pods)?;
    pre_start::share_mounts(owner, &mut step);
    if has_same_image {
        // The service's entry specifies whether the image is built or pulled.
        context.result.images.retain(|image| image.service != name);
    }

    if is_job {
        pre_start::append(owner, &mut step)?;
        pods.push(step);
        return Ok(());
    }
    workload::convert_guest(context, &mut step)?;
    unsupported::report(context, step.fields.clone())?;
    shared_pods::join(owner, step)
}

fn convert_service(context: &mut Context<'_>, draft: &mut Draft, earlier: &[Draft]) -> anyhow::Result<()> {
    container::convert(context, draft)?;
    traefik::convert(context, draft)?;
    sites::convert(context, draft)?;
    workload::count_pods(context, draft)?;
    security::convert(context, draft)?;
    ulimits::convert(context, draft)?;
    volumes::convert(context, draft)?;
    devices::convert(context, draft)?;
    files::convert(context, draft)?;
    conceal::convert(context, draft);
    volumes_from::convert(context, draft, earlier)?;
    volumes::add_image_volumes(context, draft)?;
    network::convert(context, draft)?;
    ports::convert(context, draft)
}

//! `skiff compose config`: prints a project's files without a cluster.

use skiff_compose::dns_label;
use skiff_console::print::print_data;
use skiff_json::Value;
use skiff_projects::project::source::{ProjectSource, Selection};
use skiff_types::meta;
use std::collections::BTreeSet;

/// Validate the files, and print them merged and interpolated
#[derive(clap::Args, Debug)]
pub struct ConfigArgs {
    /// Only these services and their dependencies
    #[arg(value_name = "SERVICES")]
    names: Vec<String>,
    /// Output format
    #[arg(long, default_value = "yaml", value_parser = ["yaml", "json"])]
    format: String,
    /// Only validate
    #[arg(short, long, group = "part")]
    quiet: bool,
    /// Print the names of the services
    #[arg(long, group = "part")]
    services: bool,
    /// Print the names of the volumes
    #[arg(long, group = "part")]
    volumes: bool,
    /// Print the names of the images
    #[arg(long, group = "part")]
    images: bool,
    /// Print the names of the profiles
    #[arg(long, group = "part")]
    profiles: bool,
}

pub fn run(project: &ProjectSource, args: &ConfigArgs) -> anyhow::Result<()> {
    let conversion = project.convert(&Selection::of(args.names.clone()))?;
    for warning in &conversion.variable_warnings {
        eprintln!("warning: {warning}");
    }
    let mut file = project.load()?.to_file();
    for section in ["services", "jobs"] {
        if let Some(services) = file.get_mut(section).and_then(Value::as_object_mut).filter(|_| !args.profiles) {
            services.retain(|name, _| conversion.images.iter().any(|image| image.service == dns_label(name)));
        }
    }

    let entries = |section: &str| file[section].as_object().into_iter().flatten();
    let names: BTreeSet<&str> = if args.quiet {
        BTreeSet::new()
    } else if args.services || args.volumes {
        entries(if args.services { "services" } else { "volumes" }).map(|(name, _)| name.as_str()).collect()
    } else if args.images {
        conversion.images.iter().map(|image| image.name.as_str()).collect()
    } else if args.profiles {
        entries("services")
            .chain(entries("jobs"))
            .flat_map(|(_, service)| meta::list_at(service, &["profiles"]))
            .filter_map(Value::as_str)
            .collect()
    } else if args.format == "json" {
        return print_data(&format!("{file:#}\n"));
    } else {
        let mut text = String::new();
        skiff_types::yaml::write(&file, &mut text);
        return print_data(&text);
    };
    names.iter().try_for_each(|name| print_data(&format!("{name}\n")))
}

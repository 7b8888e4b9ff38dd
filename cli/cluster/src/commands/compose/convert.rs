//! `skiff compose convert`: prints a project's manifests without a cluster.

use skiff_compose::Settings;
use skiff_console::print::print_data;
use skiff_projects::project::source::{ProjectSource, Selection};
use skiff_types::meta;

pub fn run(project: &ProjectSource, selection: &Selection) -> anyhow::Result<()> {
    let loaded = project.load()?;
    let settings = Settings { prints_manifests: true, ..project.settings(&loaded, selection) };
    let conversion = skiff_compose::convert(&loaded, &settings)?;

    for warning in conversion.warnings.iter().chain(&conversion.missing) {
        eprintln!("warning: {warning}");
    }
    for image in conversion.images.iter().filter(|image| image.build.is_some()) {
        eprintln!("warning: {} needs the image {}; `skiff compose up` builds it", image.service, image.name);
    }
    for (claim, source) in &conversion.fills {
        eprintln!("warning: only `skiff compose up` copies {} to the volume {claim}", source.display());
    }
    if conversion.objects().any(|object| meta::kind(object) == "Secret") {
        eprintln!(
            "warning: whoever may read these pods can test guesses of their Secrets against a hash; use long random \
             passwords, or `skiff compose up`, which salts it"
        );
    }
    if conversion.services.iter().any(|service| !service.depends_on.is_empty()) {
        eprintln!("warning: manifests have no start order; only `skiff compose up` waits for depends_on");
    }

    let mut text = String::new();
    for object in conversion.objects() {
        if meta::kind(object) == "Secret" && !loaded.stored.is_empty() {
            let name = meta::name(object);
            eprintln!(
                "warning: secret/{name} is left out, because it may hold stored values; `skiff compose up` creates it"
            );
            continue;
        }
        text += "---\n";
        skiff_types::yaml::write(object, &mut text);
    }
    print_data(&text)
}

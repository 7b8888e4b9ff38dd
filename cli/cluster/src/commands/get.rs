//! `skiff get`: lists objects as server-side tables or in full, and watches them with `-w`.

use anyhow::{Context as _, bail};
use skiff_client::{Api, Error};
use skiff_console::print::{print_data, print_text};
use skiff_json::Value;
use skiff_operations::connection::{ClusterArgs, query};
use skiff_operations::discovery::{Discovery, Resource};
use skiff_operations::errors::format_error;
use skiff_operations::lines::LineReader;
use skiff_operations::names::{ResourceRef, resolve};
use skiff_operations::output::{self, OutputFormat, TableOptions, TablePrinter};
use std::process::ExitCode;

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
/// Page size of list requests.
const PAGE_SIZE: &str = "500";

/// Display objects
#[derive(clap::Args, Debug)]
pub struct Options {
    /// TYPE, TYPE NAME..., TYPE/NAME..., or TYPE,TYPE
    #[arg(required = true)]
    resources: Vec<String>,
    /// List across all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Label selector to filter on (a=b, a!=b, a in (b,c), a, !a)
    #[arg(short = 'l', long, default_value = "")]
    selector: String,
    /// Field selector to filter on (metadata.name=x)
    #[arg(long, default_value = "")]
    field_selector: String,
    /// Output format: wide, yaml, json, name, or jsonpath=TEMPLATE
    #[arg(short, long, default_value = "")]
    output: OutputFormat,
    /// After listing, watch for changes
    #[arg(short, long)]
    watch: bool,
    /// Watch for changes without listing first
    #[arg(long)]
    watch_only: bool,
    /// Do not print table headers
    #[arg(long)]
    no_headers: bool,
    /// Show labels as the last column
    #[arg(long)]
    show_labels: bool,
    /// Treat a missing object as success
    #[arg(long)]
    ignore_not_found: bool,
    /// Keep metadata.managedFields in YAML and JSON
    #[arg(long)]
    show_managed_fields: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let discovery = Discovery::load(&api).await?;
    let references = resolve(&discovery, &options.resources)?;

    if options.watch || options.watch_only {
        let [reference] = references.as_slice() else { bail!("only one TYPE or one object can be watched at a time") };
        return watch(&api, &options, reference).await;
    }

    match &options.output {
        OutputFormat::TablePrinter { .. } => tables(&api, &options, &references).await,
        _ => objects(&api, &options, &references).await,
    }
}

impl Options {
    fn namespace<'a>(&'a self, api: &'a Api) -> Option<&'a str> {
        (!self.all_namespaces).then_some(api.namespace.as_str())
    }

    fn table(&self, resource: &Resource, has_kind_prefix: bool) -> TablePrinter {
        TablePrinter::new(TableOptions {
            wide: self.output == OutputFormat::TablePrinter { wide: true },
            namespaces: self.all_namespaces && resource.namespaced,
            labels: self.show_labels,
            no_headers: self.no_headers,
            prefix: if has_kind_prefix { format!("{}/", resource.qualified()) } else { String::new() },
        })
    }

    /// Gets one page of a collection, or one object, as media type `accept`.
    async fn page(
        &self,
        api: &Api,
        (resource, name): &ResourceRef<'_>,
        accept: &str,
        continue_token: &str,
    ) -> Result<Value, Error> {
        let path = resource.path(self.namespace(api), name.as_deref().unwrap_or_default());
        let pairs = [
            ("labelSelector", self.selector.as_str()),
            ("fieldSelector", &self.field_selector),
            ("limit", PAGE_SIZE),
            ("continue", continue_token),
        ];
        let query = if name.is_some() { String::new() } else { query(&pairs) };
        api.get_as(&format!("{path}{query}"), accept).await
    }
}

/// Returns the continue token, which is empty on the last page.
fn continue_token_of(page: &Value) -> String {
    page["metadata"]["continue"].as_str().unwrap_or_default().to_owned()
}

async fn tables(api: &Api, options: &Options, references: &[ResourceRef<'_>]) -> anyhow::Result<ExitCode> {
    // `needs_gap` is set when a blank line must separate the next row from the previous table.
    let mut has_printed = false;
    let mut is_any_missing = false;
    let mut needs_gap = false;
    let has_many_kinds = references.iter().any(|(resource, _)| *resource != references[0].0);
    let mut current: Option<(&Resource, TablePrinter)> = None;

    for reference @ (resource, name) in references {
        // Individually named objects of one resource share a table.
        let mut table = match current.take() {
            Some((previous, table)) if previous == *resource => table,
            _ => {
                needs_gap = has_printed;
                options.table(resource, has_many_kinds)
            }
        };

        let mut token = String::new();
        loop {
            let page = match options.page(api, reference, TABLE, &token).await {
                Ok(page) => page,
                Err(error @ Error::NotFound(_)) if name.is_some() => {
                    if !options.ignore_not_found {
                        eprintln!("{}", format_error(&error.into()));
                        is_any_missing = true;
                    }
                    break;
                }
                Err(error) => return Err(error.into()),
            };

            if page["rows"].as_array().is_some_and(|rows| !rows.is_empty()) {
                print_text(if needs_gap { "\n" } else { "" })?;
                needs_gap = false;
                print_text(&table.text(&page))?;
                has_printed = true;
            }
            token = continue_token_of(&page);
            if token.is_empty() {
                break;
            }
        }
        current = Some((*resource, table));
    }

    if !has_printed && !is_any_missing && !options.ignore_not_found {
        let is_namespaced = references.iter().any(|(resource, _)| resource.namespaced) && !options.all_namespaces;
        if is_namespaced {
            eprintln!("No resources found in {} namespace.", api.namespace);
        } else {
            eprintln!("No resources found");
        }
    }
    Ok(if is_any_missing { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

async fn objects(api: &Api, options: &Options, references: &[ResourceRef<'_>]) -> anyhow::Result<ExitCode> {
    let mut fetched = Vec::new();
    let mut is_any_missing = false;
    for reference @ (resource, name) in references {
        let mut token = String::new();
        loop {
            let page = match options.page(api, reference, "application/json", &token).await {
                Err(error @ Error::NotFound(_)) if name.is_some() => {
                    if !options.ignore_not_found {
                        eprintln!("{}", format_error(&error.into()));
                        is_any_missing = true;
                    }
                    break;
                }
                page => page?,
            };

            token = continue_token_of(&page);
            let api_version = resource.api_version();
            let kind = resource.kind.clone();
            match page {
                page if name.is_some() => fetched.push((*resource, page)),
                mut page => {
                    for mut item in page["items"].as_array_mut().map(std::mem::take).unwrap_or_default() {
                        // List items have no apiVersion or kind.
                        item["apiVersion"] = api_version.clone().into();
                        item["kind"] = kind.clone().into();
                        fetched.push((*resource, item));
                    }
                }
            }
            if token.is_empty() {
                break;
            }
        }
    }

    if options.output == OutputFormat::Name {
        let name = |(resource, object): &(&Resource, Value)| {
            format!("{}/{}\n", resource.qualified(), object["metadata"]["name"].as_str().unwrap_or_default())
        };
        print_text(&fetched.iter().map(name).collect::<String>())?;
    } else {
        let is_single_object = matches!(references, [(_, Some(_))]);
        let mut list: Vec<Value> = fetched.into_iter().map(|(_, object)| object).collect();
        if !options.show_managed_fields {
            list = list.into_iter().map(output::without_managed_fields).collect();
        }
        let value = if is_single_object { list.pop() } else { Some(output::list_of(list)) };
        if let Some(value) = value {
            print_data(&output::object(&options.output, &value))?;
        }
    }
    Ok(if is_any_missing { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

async fn watch(api: &Api, options: &Options, (resource, name): &ResourceRef<'_>) -> anyhow::Result<ExitCode> {
    let accept = if matches!(options.output, OutputFormat::TablePrinter { .. }) { TABLE } else { "application/json" };
    let by_name = name.as_ref().map(|name| format!("metadata.name={name}"));
    let fields = by_name.as_deref().unwrap_or(&options.field_selector);
    let path = resource.path(options.namespace(api), "");
    let selectors = [("labelSelector", options.selector.as_str()), ("fieldSelector", fields)];
    let list = api.get_as(&format!("{path}{}", query(&selectors)), accept).await?;

    let mut table = options.table(resource, false);
    if !options.watch_only {
        match accept {
            TABLE => print_text(&table.text(&list))?,
            _ => {
                for item in list["items"].as_array().into_iter().flatten() {
                    print_watched_object(options, resource, item)?;
                }
            }
        }
    }

    let mut version = list["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned();
    loop {
        let pairs = [
            selectors[0],
            selectors[1],
            ("watch", "true"),
            ("resourceVersion", &version),
            ("allowWatchBookmarks", "true"),
        ];
        let mut lines = LineReader::new(api.stream(&format!("{path}{}", query(&pairs)), accept).await?);
        // The server closes watches periodically; resume from the last resourceVersion.
        while let Some(line) = lines.next().await? {
            let event: Value = skiff_json::from_slice(&line).context("the server's watch event is not JSON")?;
            let object = &event["object"];
            if event["type"] == "ERROR" {
                let code = object["code"].as_u64().unwrap_or(500) as u16;
                bail!(Error::from(skiff_client::Status::new(code, object)));
            }

            let row = &object["rows"][0]["object"];
            let metadata = if accept == TABLE && row.is_object() { &row["metadata"] } else { &object["metadata"] };
            if let Some(event_version) = metadata["resourceVersion"].as_str() {
                version = event_version.to_owned();
            }

            if event["type"] == "BOOKMARK" {
                continue;
            }
            match accept {
                TABLE => print_text(&table.text(object))?,
                _ => print_watched_object(options, resource, object)?,
            }
        }
    }
}

/// Prints one object of a watch.
fn print_watched_object(options: &Options, resource: &Resource, item: &Value) -> anyhow::Result<()> {
    if options.output == OutputFormat::Name {
        return print_text(&format!(
            "{}/{}\n",
            resource.qualified(),
            item["metadata"]["name"].as_str().unwrap_or_default()
        ));
    }

    let item = if options.show_managed_fields { item.clone() } else { output::without_managed_fields(item.clone()) };
    let text = output::object(&options.output, &item);
    match options.output {
        OutputFormat::Yaml => print_data(&format!("---\n{text}")),
        OutputFormat::JsonPath(_) => print_data(&format!("{text}\n")),
        _ => print_data(&text),
    }
}

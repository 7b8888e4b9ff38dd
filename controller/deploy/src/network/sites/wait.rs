//! Waits until each site of a deployment serves.
//!
//! A response alone proves too little, because it may come from another namespace that owns the host. The servers'
//! list of problems knows that, and gives the cause of a failure.

use super::ingress::{IngressExt as _, service_of_site};
use super::request::{self, Reply};
use super::url::{ingress_ports, url};
use super::{certificate, guarded};
use crate::cluster::objects::Objects;
use crate::cluster::waiting::Waiting;
use anyhow::{Context as _, bail};
use futures_util::future::{join_all, try_join_all};
use hyper::{StatusCode, Uri};
use serde::{Deserialize, Serialize};
use skiff_base::escape::Escape as _;
use skiff_client::kinds::{Ingress, ResourceExt as _};
use skiff_client::polling::Poller;
use skiff_compose_proto::names::ACME_ANNOTATION;
use skiff_health::{Problem, Report, Severity, SiteState, Subject, SubjectKind};
use skiff_routes::health::{Filter, REPORT};
use std::cell::Cell;
use std::net::IpAddr;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(200);
/// The time for a program without a health check to start, or for an ACME order.
const TIMEOUT: Duration = Duration::from_secs(90);
/// The servers order one certificate at a time, and DNS-01 waits for name servers and caches.
const TIME_PER_ORDER: Duration = Duration::from_secs(30);
/// Stands for the hosts of a wildcard.
const SAMPLE_LABEL: &str = "skiff-check";
/// The time for all nodes to get a new route, and for the list of problems to reflect the deployment.
const PROPAGATION: Duration = Duration::from_secs(5);
const REPORT_TIMEOUT: Duration = Duration::from_secs(8);
const ADDRESSES_MAX: usize = 16;

/// The servers' verdict on a site.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Verdict {
    Up,
    /// No reason is known why it would not serve.
    Open,
    /// It shows the maintenance page, and has a pod that would serve.
    InMaintenance,
    /// It is down, or not listed yet.
    Down,
    /// Its certificate cannot be obtained, and the next attempt is minutes away.
    Hopeless,
}

/// The origin of the last order of a site's certificate.
#[derive(Clone, Copy, Debug)]
enum Order {
    Current,
    Earlier,
    Repeated,
}

impl Order {
    /// The earlier failure stays a critical problem while the new order is in flight.
    fn revise(self, verdict: Verdict, has_failed: bool) -> Verdict {
        match (self, verdict) {
            (Order::Repeated, Verdict::Hopeless) if !has_failed => Verdict::Down,
            _ => verdict,
        }
    }
}

#[derive(Debug, PartialEq)]
enum Decision {
    Served(IpAddr, StatusCode),
    /// The servers see it up, but this machine reaches no proxy.
    NotRequested,
    InMaintenance,
    Wait,
    Fail,
}

fn decide(replies: &[(IpAddr, Reply)], verdict: Verdict, elapsed: Duration) -> Decision {
    let has_failure = replies.iter().any(|(_, reply)| matches!(reply, Reply::Failed(_)));
    let served = replies.iter().find_map(|(address, reply)| match reply {
        Reply::Served(status) => Some(Decision::Served(*address, *status)),
        _ => None,
    });
    let has_propagated = elapsed >= PROPAGATION;

    match (verdict, served) {
        (Verdict::Hopeless, _) if has_propagated => Decision::Fail,
        (Verdict::Hopeless | Verdict::Down, _) => Decision::Wait,
        (_, Some(served)) if !has_failure || has_propagated => served,
        (Verdict::InMaintenance, None) if has_propagated => Decision::InMaintenance,
        (Verdict::Up, None) if !has_failure && !replies.is_empty() && has_propagated => Decision::NotRequested,
        _ => Decision::Wait,
    }
}

/// The verdict on a site, with its problem and the one that causes that.
fn verdict<'r>(report: &'r Report, subject: &Subject) -> (Verdict, Vec<&'r Problem>) {
    let problem_of = |subject: &Subject| report.problems.iter().find(|problem| problem.subject == *subject);
    let problem = problem_of(subject);
    let cause = problem.and_then(|problem| problem_of(problem.cause.as_ref()?));
    let lacks_certificate = cause
        .is_some_and(|cause| cause.subject.kind == SubjectKind::Certificate && cause.severity == Severity::Critical);

    let site = report.sites.iter().find(|site| site.subject == *subject);
    let verdict = match site.map(|site| site.state) {
        _ if lacks_certificate => Verdict::Hopeless,
        Some(SiteState::Up) => Verdict::Up,
        Some(SiteState::Maintenance) if site.is_some_and(|site| site.serving > 0) => Verdict::InMaintenance,
        Some(SiteState::Down | SiteState::Maintenance) | None => Verdict::Down,
        Some(_) => Verdict::Open,
    };
    (verdict, problem.into_iter().chain(cause).collect())
}

/// An Ingress from `x-skiff`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Site {
    pub name: String,
    pub host: String,
    /// Then a failed order of its certificate is from an earlier deployment, and is repeated once.
    pub is_unchanged: bool,
}

async fn read_ingress(objects: &Objects, site: &Site) -> anyhow::Result<Ingress> {
    objects.named(&site.name).await?.with_context(|| format!("the Ingress of {} was deleted", site.host))
}

async fn read_problems(objects: &Objects) -> anyhow::Result<Report> {
    let filter = Filter { namespace: objects.api.namespace.clone(), ..Filter::default() };
    let response = tokio::time::timeout(REPORT_TIMEOUT, objects.api.request(&REPORT, &filter)).await;
    Ok(response.context("the servers do not respond")??)
}

/// Returns a line for each site.
pub async fn until_served(objects: &Objects, sites: &[Site], waiting: Waiting) -> anyhow::Result<Vec<String>> {
    let ingresses = try_join_all(sites.iter().map(|site| read_ingress(objects, site))).await?;
    let ports = ingress_ports(objects).await?;
    let further_orders = ingresses.iter().filter(|ingress| ingress.annotation(ACME_ANNOTATION).is_some()).skip(1);
    let timeout = further_orders.fold(TIMEOUT, |sum, _| sum + TIME_PER_ORDER).min(waiting.timeout);

    try_join_all(sites.iter().zip(&ingresses).map(async |(site, ingress)| {
        let url = url(ingress, ports).with_context(|| {
            format!(
                "no node has the Ingress port for {}; check --ingress-http-port and --ingress-https-port",
                ingress.host()
            )
        })?;

        let _step = waiting.show(objects, format!("requesting {url}"));
        let may_repeat = site.is_unchanged && ingress.annotation(ACME_ANNOTATION) == Some("true");
        let order = if may_repeat { Order::Earlier } else { Order::Current };
        let outcome = wait_for(objects, ingress, order, &url, timeout).await?;
        Ok(format!("{}: {url} ({outcome})", service_of_site(ingress).unwrap_or_default()))
    }))
    .await
}

async fn wait_for(
    objects: &Objects,
    ingress: &Ingress,
    mut order: Order,
    url: &str,
    timeout: Duration,
) -> anyhow::Result<String> {
    let mut poller = Poller::new(INTERVAL, timeout);
    let namespace = &objects.api.namespace;
    let subject = Subject::new(SubjectKind::Site, namespace, ingress.host());
    let uri: Uri = url.replace('*', SAMPLE_LABEL).parse()?;
    // It has the time of the next retry, and so tells one failure from the next.
    let mut earlier_action = None;
    let is_grpc = Cell::new(false);

    loop {
        let live = objects
            .named::<Ingress>(ingress.name())
            .await?
            .with_context(|| format!("the Ingress of {url} was deleted"))?;
        let addresses = live.ips().filter_map(|ip| ip.parse::<IpAddr>().ok()).take(ADDRESSES_MAX);
        let requests = addresses.map(async |address| (address, request::check(&uri, address, timeout, &is_grpc).await));
        let mut replies = join_all(requests).await;
        let remark = look_behind_guard(objects, &live, &uri, timeout, &mut replies).await;
        let report = read_problems(objects).await;

        let (verdict, problems) = match &report {
            Ok(report) => verdict(report, &subject),
            // COMPAT(0.3): those servers have no list.
            Err(_) if poller.elapsed() >= PROPAGATION => (Verdict::Open, Vec::new()),
            Err(_) => (Verdict::Down, Vec::new()),
        };

        let failed_order =
            problems.iter().find(|problem| certificate::is_failed_order(problem) && problem.action != earlier_action);
        if let (Order::Earlier, Verdict::Hopeless, Some(problem)) = (order, verdict, failed_order) {
            certificate::order_again(objects, ingress).await?;
            earlier_action.clone_from(&problem.action);
            order = Order::Repeated;
            poller = Poller::new(INTERVAL, timeout);
            continue;
        }

        match decide(&replies, order.revise(verdict, failed_order.is_some()), poller.elapsed()) {
            Decision::Served(address, status) => {
                for failure in failures(&replies) {
                    objects.reporter.warn(format!("{url} does not serve at {}", failure.one_line()));
                }
                if let Err(error) = &report {
                    objects.reporter.warn(format!("cannot confirm that {url} leads to this project: {error:#}"));
                }
                return Ok(format!("{status} from {address}{remark}"));
            }
            Decision::NotRequested => {
                objects.reporter.warn(format!("{url} was not requested, because no node is reachable on its port"));
                return Ok("not requested; the servers report it as up".into());
            }
            Decision::InMaintenance => return Ok("in maintenance until `skiff compose maintenance off`".into()),
            Decision::Wait if !poller.has_expired() => poller.pause().await,
            Decision::Wait | Decision::Fail => bail!("{}", explain(ingress, url, &replies, &problems)),
        }
    }
}

/// Replaces the proxy's rejections if the application behind them fails. Otherwise returns what to add to the outcome.
async fn look_behind_guard(
    objects: &Objects,
    ingress: &Ingress,
    uri: &Uri,
    timeout: Duration,
    replies: &mut [(IpAddr, Reply)],
) -> String {
    let rejections: Vec<_> = replies.iter_mut().filter(|(_, reply)| guarded::is_rejection(ingress, reply)).collect();
    if rejections.is_empty() {
        return String::new();
    }

    match guarded::check(objects, ingress, uri, timeout).await {
        Reply::Served(status) => format!(", and {status} from the service"),
        Reply::Unreachable => "; the service itself was not requested".into(),
        failure @ Reply::Failed(_) => {
            for (_, reply) in rejections {
                reply.clone_from(&failure);
            }
            String::new()
        }
    }
}

fn failures(replies: &[(IpAddr, Reply)]) -> impl Iterator<Item = String> {
    replies.iter().filter_map(|(address, reply)| match reply {
        Reply::Failed(reason) => Some(format!("{address}: {reason}")),
        _ => None,
    })
}

fn explain(ingress: &Ingress, url: &str, replies: &[(IpAddr, Reply)], problems: &[&Problem]) -> String {
    let name = service_of_site(ingress).unwrap_or_default();
    let is_unreachable = !replies.is_empty() && replies.iter().all(|(_, reply)| *reply == Reply::Unreachable);
    let failure = failures(replies).next().map(|failure| format!(" at {failure}"));

    let mut lines = vec![format!("{url} does not serve {name}{}", failure.as_deref().unwrap_or_default())];
    lines.extend(problems.iter().map(|problem| problem.line()));
    if is_unreachable {
        lines.push("no node is reachable on its port".into());
    }

    if problems.iter().any(|problem| problem.subject.kind == SubjectKind::Certificate) {
        lines.push("to serve it without a certificate, set `https: false` under x-skiff".into());
    } else if failure.is_some() {
        lines.push(format!(
            "check `port` under x-skiff and `skiff compose logs {name}`; a program that starts slowly needs a healthcheck"
        ));
    } else if problems.is_empty() {
        lines.push("`skiff status` shows the state of the site".into());
    }
    lines.iter().map(|line| line.one_line()).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_order_is_awaited_until_it_fails() {
        for (order, has_failed, expected) in [
            (Order::Repeated, false, Verdict::Down),
            (Order::Repeated, true, Verdict::Hopeless),
            (Order::Current, false, Verdict::Hopeless),
        ] {
            assert_eq!(order.revise(Verdict::Hopeless, has_failed), expected, "{order:?} {has_failed}");
        }
    }

    #[test]
    fn a_site_needs_a_response_and_no_objection_of_the_servers() {
        let address = IpAddr::from([192, 0, 2, 1]);
        let served = || Decision::Served(address, StatusCode::OK);
        let reply = |letter| match letter {
            's' => (address, Reply::Served(StatusCode::OK)),
            'f' => (address, Reply::Failed(String::new())),
            _ => (address, Reply::Unreachable),
        };

        for (letters, verdict, is_late, expected) in [
            ("ss", Verdict::Open, false, served()),
            ("us", Verdict::Up, false, served()),
            ("sf", Verdict::Up, false, Decision::Wait),
            ("sf", Verdict::Up, true, served()),
            ("ss", Verdict::Down, true, Decision::Wait),
            ("ff", Verdict::Up, true, Decision::Wait),
            ("", Verdict::Up, true, Decision::Wait),
            ("uu", Verdict::Up, false, Decision::Wait),
            ("uu", Verdict::Up, true, Decision::NotRequested),
            ("uu", Verdict::Open, true, Decision::Wait),
            ("uf", Verdict::Up, true, Decision::Wait),
            ("ff", Verdict::InMaintenance, false, Decision::Wait),
            ("ff", Verdict::InMaintenance, true, Decision::InMaintenance),
            ("ss", Verdict::InMaintenance, false, served()),
            ("ff", Verdict::Hopeless, false, Decision::Wait),
            ("ff", Verdict::Hopeless, true, Decision::Fail),
        ] {
            let replies: Vec<_> = letters.chars().map(reply).collect();
            let elapsed = if is_late { PROPAGATION } else { Duration::ZERO };
            assert_eq!(decide(&replies, verdict, elapsed), expected, "{letters} {verdict:?} {is_late}");
        }
    }
}

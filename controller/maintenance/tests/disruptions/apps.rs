//! Generated applications, and their objects.

use crate::api::{Api, NAMESPACE};
use skiff_compose_proto::annotations::KEEP_FILES;
use skiff_json::{Value, json};
use skiff_storage::local_volumes::location_spec;
use skiff_test_support::Random;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Rolling,
    Recreate,
    NoSurge,
    Stateful,
    Bare,
    /// It works for this many seconds.
    Job(i64),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Data {
    None,
    Scratch,
    HostPath,
    Volume,
    /// The files of a Compose service outside its volumes.
    Caches,
    Files,
}

/// What has happened since the application started.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    None,
    LostImage,
    LostSecret,
    LostKey,
}

#[derive(Clone, Debug)]
pub struct App {
    pub name: String,
    pub kind: Kind,
    pub replicas: usize,
    pub has_probe: bool,
    pub start_seconds: i64,
    pub stop_seconds: i64,
    pub data: Data,
    pub fault: Fault,
    pub min_available: Option<usize>,
    pub cpus: u64,
}

impl App {
    pub fn generate(index: usize, random: &mut Random) -> App {
        use Kind::{Bare, Job, NoSurge, Recreate, Rolling, Stateful};

        let job = Job(random.choose(&[40, 5000]));
        let kind =
            random.choose(&[Rolling, Rolling, Rolling, Rolling, Rolling, Recreate, NoSurge, Stateful, Bare, job]);
        let is_kept_running = !matches!(kind, Bare | Job(_));

        let data = match kind {
            _ if !is_kept_running || random.percent(45) => Data::None,
            Rolling => random.choose(&[Data::Scratch, Data::HostPath, Data::Volume, Data::Caches, Data::Files]),
            _ => random.choose(&[Data::Scratch, Data::HostPath, Data::Volume]),
        };
        let may_scale = is_kept_running && kind != NoSurge && matches!(data, Data::None | Data::Scratch | Data::Caches);
        let replicas = if may_scale { random.choose(&[1, 1, 2, 3]) } else { 1 };
        let fault = random.choose(&[Fault::LostImage, Fault::LostImage, Fault::LostSecret, Fault::LostKey]);

        App {
            name: format!("app{index}"),
            kind,
            replicas,
            has_probe: random.percent(40),
            start_seconds: random.choose(&[1, 5, 20]),
            stop_seconds: random.choose(&[0, 0, 8]),
            data,
            fault: if is_kept_running && random.percent(15) { fault } else { Fault::None },
            min_available: (is_kept_running && random.percent(20)).then(|| replicas - usize::from(random.percent(75))),
            // The client chooses the next node of a volume, and this one does not look at capacity.
            cpus: if data == Data::Volume { 0 } else { random.choose(&[0, 0, 1, 2]) },
        }
    }

    pub fn may_run_twice(&self) -> bool {
        self.kind == Kind::Rolling && !matches!(self.data, Data::Volume | Data::Files)
    }

    /// Whether no operation has a reason to stop at it, while there is another node.
    pub fn is_harmless(&self) -> bool {
        self.fault == Fault::None
            && self.min_available != Some(self.replicas)
            && !matches!(self.kind, Kind::Bare | Kind::Job(_))
            && !matches!(self.data, Data::HostPath | Data::Volume)
    }

    fn metadata(&self) -> Value {
        let keeps_files = matches!(self.data, Data::Caches | Data::Files);
        let annotations = if keeps_files { json!({KEEP_FILES: self.name.replace('p', "a")}) } else { json!({}) };
        json!({"labels": {"app": self.name}, "annotations": annotations})
    }

    fn template(&self) -> Value {
        let mut container = json!({
            "name": "c",
            "image": self.name,
            "resources": {"requests": {"cpu": self.cpus.to_string()}},
            "env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": self.name, "key": "k"}}}],
        });
        let volumes = match self.data {
            Data::Scratch => vec![json!({"name": "v", "emptyDir": {}})],
            Data::HostPath => vec![json!({"name": "v", "hostPath": {"path": "/data"}})],
            Data::Volume => vec![json!({"name": "v", "persistentVolumeClaim": {"claimName": self.name}})],
            _ => Vec::new(),
        };
        if !volumes.is_empty() {
            container["volumeMounts"] = json!([{"name": "v", "mountPath": "/data"}]);
        }

        let spec = json!({"schedulerName": "default-scheduler", "containers": [container], "volumes": volumes});
        json!({"metadata": self.metadata(), "spec": spec})
    }

    fn object(&self, spec: Value, owners: Value) -> Value {
        let mut metadata = self.metadata();
        metadata["name"] = self.name.as_str().into();
        metadata["ownerReferences"] = owners;
        json!({"metadata": metadata, "spec": spec})
    }

    /// Its volume, if it has one, is on `home`.
    pub fn create(&self, api: &mut Api, home: &str) {
        let name = &self.name;
        let selector = json!({"matchLabels": {"app": name}});
        let ports = json!([{"port": 80, "targetPort": 8080, "protocol": "TCP"}]);
        api.create("v1", "Secret", json!({"metadata": {"name": name}, "data": {"k": "YQ=="}}));
        api.create("v1", "Service", self.object(json!({"selector": {"app": name}, "ports": ports}), json!([])));

        if let Some(count) = self.min_available {
            let spec = json!({"selector": selector, "minAvailable": count});
            api.create("policy/v1", "PodDisruptionBudget", self.object(spec, json!([])));
        }
        if self.data == Data::Volume {
            let claim = json!({"accessModes": ["ReadWriteOnce"], "volumeName": name});
            let mut volume = location_spec(name, home, home);
            volume["claimRef"] = json!({"namespace": NAMESPACE, "name": name});
            api.create("v1", "PersistentVolumeClaim", self.object(claim, json!([])));
            api.create("v1", "PersistentVolume", self.object(volume, json!([])));
        }

        let template = self.template();
        let spec = json!({"replicas": self.replicas, "selector": selector, "template": template});
        match self.kind {
            Kind::Stateful => api.create("apps/v1", "StatefulSet", self.object(spec, json!([]))),
            Kind::Bare => api.create("v1", "Pod", self.object(template["spec"].clone(), json!([]))),
            Kind::Job(_) => {
                let owner = api.create("batch/v1", "Job", self.object(json!({"template": template}), json!([])));
                api.create("v1", "Pod", self.object(template["spec"].clone(), owner))
            }
            Kind::Rolling | Kind::Recreate | Kind::NoSurge => {
                let mut deployment = spec.clone();
                deployment["strategy"] = match self.kind {
                    Kind::Recreate => json!({"type": "Recreate"}),
                    kind => json!({"rollingUpdate": {"maxSurge": i32::from(kind == Kind::Rolling)}}),
                };
                let owner = api.create("apps/v1", "Deployment", self.object(deployment, json!([])));
                api.create("apps/v1", "ReplicaSet", self.object(spec, owner))
            }
        };
    }
}

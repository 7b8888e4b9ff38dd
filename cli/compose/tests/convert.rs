//! Converts Compose projects from disk, and checks the objects and messages.

use skiff_compose::{Condition, Conversion, Record, Settings, Source, holds_bind_mount};
use skiff_json::{Value, json};

/// Converts a folder with these files, and returns an error as its message.
fn project(files: &[(&str, &[u8])], node: Option<&str>) -> Result<Conversion, String> {
    with_settings(files, Settings { node: node.map(str::to_owned), ..Settings::default() })
}

/// Each call uses another folder, like another checkout of the project.
fn with_settings(files: &[(&str, &[u8])], settings: Settings) -> Result<Conversion, String> {
    let root = skiff_test_support::temp_dir("compose");
    let dir = root.path().join("My_Shop");
    for (name, content) in files {
        std::fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
        std::fs::write(dir.join(name), content).unwrap();
    }

    let source =
        Source { working_dir: dir, environment: [("SHELL_VAR".into(), "shell".into())].into(), ..Source::default() };

    let result = source.load().and_then(|project| {
        let namespace = project.name.clone();
        skiff_compose::convert(&project, &Settings { namespace, volume_size: "1Gi".into(), ..settings })
    });
    result.map_err(|error| format!("{error:#}"))
}

/// A project whose service `a` has these keys, in flow style.
fn service(keys: &str) -> Result<Conversion, String> {
    project(&[("compose.yaml", format!("services: {{a: {{image: i, {keys}}}}}").as_bytes())], None)
}

fn object<'c>(conversion: &'c Conversion, kind: &str, name: &str) -> &'c Value {
    let mut objects = conversion.objects();
    objects
        .find(|object| object["kind"] == kind && object["metadata"]["name"] == name)
        .unwrap_or_else(|| panic!("no {kind} {name}"))
}

fn pod<'c>(conversion: &'c Conversion, name: &str) -> &'c Value {
    let service = conversion.services.iter().find(|service| service.name == name).unwrap();
    &service.objects.last().unwrap()["spec"]["template"]["spec"]
}

#[test]
fn keys_become_container_fields() {
    let check = |keys: &str, field: &str, expect: Value| {
        assert_eq!(
            pod(&service(keys).unwrap(), "a")["containers"][0].pointer(field).unwrap_or(&Value::Null),
            &expect,
            "{keys}"
        );
    };

    check(
        r#"command: 'sh -c "echo \"$$(date)\" $$$$" "" #x'"#,
        "/args",
        json!(["sh", "-c", "echo \"$$(date)\" $$$", "", "#x"]),
    );
    check("entrypoint: '', command: [run, 1]", "/command", json!(["run", "1"]));
    check(
        "environment: {A: yes, B: 8080, SHELL_VAR: , UNSET: }",
        "/env",
        json!([{"name": "A", "value": "yes"}, {"name": "B", "value": "8080"}, {"name": "SHELL_VAR", "value": "shell"}]),
    );
    check("environment: [A=b=c, B=]", "/env", json!([{"name": "A", "value": "b=c"}, {"name": "B", "value": ""}]));
    check(
        "mem_limit: 1.5g, cpus: '0.5'",
        "/resources",
        json!({"requests": {"cpu": "0", "memory": "0"}, "limits": {"cpu": "500m", "memory": "1536Mi"}}),
    );
    check("deploy: {resources: {reservations: {memory: 64MB}}}", "/resources", json!({"requests": {"memory": "64Mi"}}));
    check(
        "user: '1000:root', cap_drop: [cap_chown]",
        "/securityContext",
        json!({"runAsUser": 1000, "runAsGroup": 0, "capabilities": {"drop": ["CHOWN"]}}),
    );
    check(
        "read_only: 'true', security_opt: ['no-new-privileges:true']",
        "/securityContext",
        json!({"readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false}),
    );

    let probe = json!({"exec": {"command": ["/bin/sh", "-c", "true"]}, "periodSeconds": 90, "timeoutSeconds": 1, "failureThreshold": 3});
    check("healthcheck: {test: 'true', interval: 1m30s, timeout: 500ms}", "/readinessProbe", probe);
    check("healthcheck: {test: [CMD, x], disable: true}", "/readinessProbe", Value::Null);
}

#[test]
fn keys_without_effect_are_named() {
    let check = |keys: &str, expect: &str| {
        let warnings = service(keys).unwrap().warnings;
        assert!(warnings.len() == 1 && warnings[0].contains(expect), "{keys}: {warnings:?}");
    };
    check("ulimits: {files: 1}", "services.a.ulimits.files has no effect");
    check("deploy: {update_config: {delay: 1s}}", "services.a.deploy.update_config.delay");
    check("command: a && b", "ends at `&`");
    check("working_dir: /$NOPE", "NOPE is not set");
    check("container_name: a@b", "use a-b");
}

#[test]
fn errors_name_the_key() {
    let check = |keys: &str, expect: &str| {
        let error = service(keys).unwrap_err();
        assert!(error.contains(expect), "{keys}: {error}");
    };
    check("read_onyl: true", "services.a.read_onyl is not a Compose key; did you mean read_only?");
    check("volumes_from: ['container:b']", "name a service of this project");
    check("network_mode: 'service:vpn'", "services.a.network_mode");
    check("security_opt: ['seccomp:p.json']", "services.a.security_opt");
    check("volumes: ['data:/d']", "\"data\" is not defined");
    check("volumes: ['./d:/d:or']", "unknown option \"or\"");
    check("ports: ['80:http']", "services.a.ports.target: \"http\" is not a port");
    check("ports: !clear []", "compose.yaml");
    check("image: j", "key `image` is not allowed here at line 1");
    check("depends_on: [a]", "cycle: a -> a");
    check("extends: a", "cycle");
    check("environment: ['A=${PASSWORD:?needed}']", "services.a.environment: set the variable PASSWORD");
    check("environment: [A: b]", "write NAME=VALUE");
}

#[test]
fn a_named_volume_has_its_own_size() {
    let convert = |volume: &str| {
        let text =
            format!("{{services: {{a: {{image: i, volumes: ['d:/d', 'e:/e']}}}}, volumes: {{d: {volume}, e: }}}}");
        project(&[("compose.yaml", text.as_bytes())], None)
    };

    let conversion = convert("{x-skiff: {size: 1.5g}}").unwrap();
    let size = |name| &object(&conversion, "PersistentVolumeClaim", name)["spec"]["resources"]["requests"]["storage"];
    assert_eq!([size("d"), size("e")], [&json!("1536Mi"), &json!("1Gi")]);

    assert!(convert("{x-skiff: {size: big}}").unwrap_err().contains("volumes.d.x-skiff.size"));
    assert!(convert("{x-skiff: {size: 20}}").unwrap_err().contains("give a unit"));
    for volume in ["{x-skiff: {sise: 1g}}", "{external: true, x-skiff: {size: 1g}}"] {
        assert!(convert(volume).unwrap().warnings[0].contains("has no effect"), "{volume}");
    }
}

#[test]
fn a_no_break_space_that_changes_a_value_gets_a_warning() {
    for (keys, is_named) in [
        ("tmpfs: /data~", true),
        ("command: python3~app.py", true),
        ("command: echo '10~km'", false),
        ("environment: {DISTANCE: 10~km}", false),
    ] {
        let text = format!("services:\n  a:\n    image: i\n    {keys}\n").replace('~', "\u{a0}");
        let warnings = project(&[("compose.yaml", text.as_bytes())], None).unwrap().key_warnings;
        assert_eq!(warnings.iter().any(|warning| warning.contains("U+00A0")), is_named, "{keys}");
    }
}

#[test]
fn errors_name_a_no_break_space() {
    for keys in [
        "image:~i",
        "image:~i\n    init: true",
        "image: i\n    deploy:\n      replicas:~2",
        "<<:~{image: i}",
        "image: i\n    init: true~",
        "extends: b\n  b~: {image: i}",
    ] {
        let text = format!("services:\n  a:\n    {keys}\n").replace('~', "\u{a0}");
        let error = project(&[("compose.yaml", text.as_bytes())], None).err().unwrap();
        assert!(error.contains("a no-break space (U+00A0)"), "{error}");
    }
}

#[test]
fn ports_and_networks_open_only_what_compose_opens() {
    let text = "networks: {back: {internal: true}}\nservices:\n  my_db: {image: i, networks: [back]}\n  \
        web: {image: i, networks: [default, back], ports: ['22:22', '[::]:53-54:63-64/udp', 9000, '127.0.0.1:1:2']}";
    let conversion = project(&[("compose.yaml", text.as_bytes())], None).unwrap();

    let ports = |name| {
        let ports = object(&conversion, "Service", name)["spec"]["ports"].as_array().unwrap().iter();
        ports.map(|port| format!("{}:{}", port["name"].as_str().unwrap(), port["targetPort"])).collect::<Vec<_>>()
    };

    assert_eq!(ports("web-ports"), ["tcp-22:22", "udp-53:63", "udp-54:64"]);
    assert_eq!(ports("web-node-ports"), ["tcp-9000:9000"]);
    let annotations = &object(&conversion, "Service", "web-ports")["metadata"]["annotations"];
    assert_eq!(annotations["skiff.dev/ipv6-ports"], "22/TCP,53/UDP,54/UDP");

    let back = json!([{"podSelector": {"matchLabels": {"network.compose.skiff.dev/back": "my-shop"}}}]);
    let database = &object(&conversion, "NetworkPolicy", "my-db")["spec"];
    assert_eq!((&database["ingress"], &database["egress"]), (&json!([{"from": back}]), &json!([{"to": back}])));

    let web = &object(&conversion, "NetworkPolicy", "web")["spec"];
    assert_eq!(web["policyTypes"], json!(["Ingress"]));
    assert_eq!(web["ingress"][1]["ports"].as_array().unwrap().len(), 3);
}

/// Comparing each port with all others would exceed the test's time limit.
#[test]
fn the_widest_port_range_converts_without_duplicates() {
    let conversion = service("ports: ['1-65535', '80-90']").unwrap();
    assert_eq!(object(&conversion, "Service", "a-node-ports")["spec"]["ports"].as_array().unwrap().len(), 65535);
}

#[test]
fn only_read_only_bind_mounts_are_copies() {
    let check = |mount: &str, node, expect: &str, missing: usize| {
        let text = format!("services: {{a: {{image: i, volumes: ['{mount}']}}}}");
        let large = vec![0; 200 << 10];
        let files =
            [("compose.yaml", text.as_bytes()), ("conf/a b/x.conf", b"x"), ("tls.key", b"k"), ("data/db", &large)];
        let conversion = project(&files, node).unwrap();
        let volume = &pod(&conversion, "a")["volumes"][0];
        assert!(volume.get(expect).is_some(), "{mount}: {volume}");
        assert_eq!(conversion.missing.len(), missing, "{mount}");
    };

    check("./conf:/c", None, "persistentVolumeClaim", 0);
    check("./conf:/c:ro", Some("n"), "configMap", 0);
    check("./conf:/c", Some("n"), "hostPath", 0);
    check("./tls.key:/k:ro", None, "secret", 0);
    check("./new:/d", Some("n"), "hostPath", 0);
    check("/anonymous", None, "persistentVolumeClaim", 0);
    check("./data:/d:ro", None, "hostPath", 1);
    check("/srv/data:/d:ro", None, "hostPath", 1);
    check("/etc/localtime:/etc/localtime:ro", None, "hostPath", 0);
    check("./absent.conf:/etc/a.conf", None, "configMap", 1);
}

#[test]
fn files_are_merged_and_read_as_people_save_them() {
    let utf16: Vec<u8> = "\u{feff}TAG=2\r\nSHELL_VAR=file\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let main = "\u{feff}include: [sub/db.yaml]\r\nx-a: &a {restart: always}\r\nservices:\r\n  web:\r\n    <<: *a\r\n    \
        extends: {file: sub/base.yaml, service: base}\r\n    image: i:${TAG}-${SHELL_VAR}\r\n    command: [one]\r\n    \
        depends_on: {init: {condition: service_completed_successfully}}\r\n  debug: {image: i, profiles: [debug]}\r\n";
    let files = [
        ("docker-compose.yml", main.as_bytes()),
        ("docker-compose.override.yml", b"services: {web: {command: [two], environment: [B=3]}}"),
        ("sub/base.yaml", b"services: {base: {environment: {A: 1, B: 2}, env_file: web.env}}"),
        ("sub/web.env", b"C=\"c\"\r\n"),
        ("sub/db.yaml", b"services: {init: {build: .}}"),
        (".env", &utf16),
    ];

    let conversion = project(&files, None).unwrap();
    let [_, web] = &conversion.services[..] else { panic!("{conversion:?}") };
    assert!(conversion.images[0].build.as_ref().unwrap().context.ends_with("My_Shop/sub"));
    assert_eq!(object(&conversion, "Job", "init")["metadata"]["namespace"], "my-shop");
    assert_eq!(web.depends_on, [("init".to_owned(), Condition::Completed)]);

    let container = &pod(&conversion, "web")["containers"][0];
    assert_eq!((&container["image"], &container["args"]), (&json!("i:2-shell"), &json!(["two"])));
    assert_eq!(container["env"], json!([{"name": "A", "value": "1"}, {"name": "B", "value": "3"}]));
    assert_eq!(object(&conversion, "Secret", "web-env")["data"], json!({"C": "Yw=="}));
}

#[test]
fn services_that_share_several_volumes_stay_on_one_node() {
    let text = "volumes: {x: , y: , z: }\nservices: {a: {image: i, volumes: ['x:/x']}, b: {image: i, volumes: ['y:/y']}, \
        both: {image: i, volumes: ['x:/x', 'y:/y']}, alone: {image: i, volumes: ['z:/z']}}";
    let conversion = project(&[("compose.yaml", text.as_bytes())], None).unwrap();
    let [a, b, both, alone] = ["a", "b", "both", "alone"].map(|name| &pod(&conversion, name)["affinity"]);
    assert!(a.is_object() && a == b && a == both && alone.is_null());
}

const WITH_FOLDER: (&str, &[u8]) = ("compose.yaml", b"services: {a: {image: i, volumes: ['./data:/data']}}");

/// The settings of the deployment after `first`, from a machine that may be a node.
fn after(first: &Conversion, own_node: Option<&str>) -> Settings {
    let claims = first.objects().filter(|object| object["kind"] == "PersistentVolumeClaim");
    Settings {
        record: first.record.clone(),
        claims: claims.map(|claim| (claim["metadata"]["name"].as_str().unwrap().into(), claim.clone())).collect(),
        own_node: own_node.map(str::to_owned),
        ..Settings::default()
    }
}

#[test]
fn a_bind_mount_keeps_its_place_until_it_is_rebound() {
    for (first_node, second_node) in [(Some("a"), Some("b")), (Some("a"), None), (None, Some("b")), (None, None)] {
        let first = with_settings(&[WITH_FOLDER], after(&Conversion::default(), first_node)).unwrap();
        let second = with_settings(&[WITH_FOLDER, ("data/new", b"x")], after(&first, second_node)).unwrap();
        assert_eq!(pod(&first, "a"), pod(&second, "a"));
        assert!(second.record.unfilled.is_empty() && second.warnings[0].contains("stays in"), "{second:?}");

        let rebound = with_settings(&[WITH_FOLDER], Settings { rebind: vec!["/".into()], ..after(&first, Some("c")) });
        assert_eq!(pod(&rebound.unwrap(), "a")["nodeSelector"]["kubernetes.io/hostname"], "c");
    }
}

#[test]
fn the_claim_of_an_earlier_release_stays_mounted_and_is_not_deleted() {
    let first = with_settings(&[WITH_FOLDER], Settings::default()).unwrap();
    let mut settings = Settings { record: Record::default(), ..after(&first, Some("a")) };
    let claim = settings.claims.values_mut().next().unwrap();
    claim["metadata"]["annotations"].take();
    assert!(holds_bind_mount(&Record::default(), claim));
    assert!(!holds_bind_mount(&Record::default(), &json!({"metadata": {"name": "db-data"}})));

    let second = with_settings(&[WITH_FOLDER, ("data/new", b"x")], settings).unwrap();
    assert_eq!(pod(&first, "a"), pod(&second, "a"));
    assert!(second.record.unfilled.is_empty());
}

#[test]
fn a_reader_of_a_subfolder_sees_the_writers_volume() {
    let text = b"services: {reader: {image: i, volumes: ['./data/out:/in:ro']}, a: {image: i, volumes: ['./data:/d']}}";
    let conversion = project(&[("compose.yaml", text), ("data/out/x", b"x")], None).unwrap();
    assert_eq!(pod(&conversion, "reader")["volumes"], pod(&conversion, "a")["volumes"]);
    assert_eq!(pod(&conversion, "reader")["containers"][0]["volumeMounts"][0]["subPath"], "out");
    assert_eq!(conversion.record.unfilled.len(), 1);
}

#[test]
fn an_images_volume_and_health_check_apply() {
    let image = json!({"Id": "1", "Volumes": {"/db/": {}}, "Healthcheck": {"Test": ["CMD", "ok"], "Retries": 9}});
    let record =
        Record { images: [("i".into(), image)].into(), storage_class: Some("fast".into()), ..Record::default() };
    let files: [(_, &[u8]); 1] = [("compose.yaml", b"services: {a: {image: i, healthcheck: {interval: 5s}}}")];
    let first = with_settings(&files, Settings { record, ..Settings::default() }).unwrap();

    let probe = json!({"exec": {"command": ["ok"]}, "periodSeconds": 5, "timeoutSeconds": 30, "failureThreshold": 9});
    assert_eq!(pod(&first, "a")["containers"][0]["readinessProbe"], probe);
    let (_, claim) = &first.services[0].image_volumes[0];
    assert_eq!(object(&first, "PersistentVolumeClaim", claim)["spec"]["storageClassName"], "fast");

    assert_eq!(pod(&with_settings(&files, after(&first, None)).unwrap(), "a"), pod(&first, "a"));
    let scaled = with_settings(&files, Settings { scale: [("a".into(), 2)].into(), ..after(&first, None) });
    assert!(scaled.unwrap_err().contains("would all write"));
}

#[test]
fn tags_discard_earlier_values() {
    let base = b"services: {a: {image: i, ports: ['1:1'], cap_add: [X], environment: [A=1, B=2], user: '5', working_dir: /w}, b: {image: i}}";
    let over =
        b"x-a: &a {cap_add: !override [Y]}\nservices:\n  b: !reset null\n  a:\n    <<: *a\n    ports: !reset []\n    \
        user: !reset\n    working_dir: !override /x\n    environment: {A: !reset null}\n";

    let conversion = project(&[("compose.yaml", base), ("compose.override.yaml", over)], None).unwrap();
    let container = &pod(&conversion, "a")["containers"][0];

    assert_eq!(container["env"], json!([{"name": "B", "value": "2"}]));
    assert_eq!(container["securityContext"], json!({"capabilities": {"add": ["Y"]}}));
    assert_eq!(container["workingDir"], "/x");
    assert!(conversion.objects().all(|object| object["spec"]["type"].is_null()));
    assert_eq!(conversion.defined, ["a"]);
}

#[test]
fn a_site_gets_an_ingress_to_its_port() {
    for (keys, port) in [
        ("x-skiff: {host: A.example., port: 81}, expose: [82]", 81),
        ("x-skiff: {host: [a.example, b.example]}, ports: ['127.0.0.1:9:82', 53/udp]", 82),
        ("x-skiff: {host: a.example}, expose: [22, 80]", 80),
        ("x-skiff: {host: a.example}", 80),
    ] {
        let conversion = service(keys).unwrap();
        let rule = &object(&conversion, "Ingress", "a.example")["spec"]["rules"][0];
        let backend = rule["http"]["paths"][0]["backend"]["service"]["name"].as_str().unwrap();

        assert_eq!(rule["host"], "a.example");
        assert_eq!(object(&conversion, "Service", backend)["spec"]["ports"][0]["targetPort"], port, "{keys}");
    }
}

#[test]
fn a_site_has_https_if_the_cluster_has_acme_or_on_request() {
    use skiff_compose::Acme;

    for (acme, https, has_tls, is_ordered) in [
        (Acme::Configured, "null", true, true),
        (Acme::Configured, "false", false, false),
        (Acme::Absent, "null", false, false),
        (Acme::Absent, "true", true, false),
        (Acme::Hidden(vec!["a.example".into()]), "null", true, true),
        (Acme::Hidden(Vec::new()), "null", false, false),
        (Acme::Unknown, "true", true, true),
    ] {
        let text = format!("services: {{a: {{image: i, x-skiff: {{host: a.example, https: {https}}}}}}}");
        let settings = Settings { acme: acme.clone(), ..Settings::default() };
        let conversion = with_settings(&[("compose.yaml", text.as_bytes())], settings).unwrap();
        let ingress = object(&conversion, "Ingress", "a.example");

        assert_eq!(ingress["spec"]["tls"][0]["secretName"] == "a-example-tls", has_tls, "{acme:?} {https}");
        assert_eq!(ingress["metadata"]["annotations"]["ingress.skiff.dev/acme"] == "true", is_ordered, "{acme:?}");
    }
}

#[test]
fn a_wrong_site_is_rejected_with_the_next_step() {
    for (keys, expected) in [
        ("x-skiff: a.example", "x-skiff must be a mapping"),
        ("x-skiff: {hosts: [a.example]}", "services.a.x-skiff.hosts is unknown; the keys are host"),
        ("x-skiff: {port: 80}", "x-skiff.host is missing"),
        ("x-skiff: {host: 'www.${UNSET}'}", "is a variable unset?"),
        ("x-skiff: {host: 'https://a.example'}", "leave out the scheme"),
        ("x-skiff: {host: 'a*.example'}", "the whole first label"),
        ("x-skiff: {host: '*.example', redirect_from: a.test}", "add a host without a wildcard"),
        ("x-skiff: {host: a.example, redirect_from: A.example}", "is also under `host`"),
        ("x-skiff: {host: a.example, path: api}", "is not a path"),
        ("x-skiff: {host: a.example, path: '/api/*'}", "is not a path"),
        ("x-skiff: {host: a.x, path: /b/}}, b: {image: i, x-skiff: {host: a.x, path: /b}", "the host a.x/b;"),
        ("x-skiff: {host: 192.0.2.1}", "use `ports`"),
        ("x-skiff: {host: 'a.example, b.example'}", "as a list"),
        ("x-skiff: {host: my_shop.example}", "use letters"),
        ("x-skiff: {host: a.example, port: 0}", "is not a port"),
        ("x-skiff: {host: a.example, https: maybe}", "is not true or false"),
        ("x-skiff: {host: a.example}, expose: [22, 3000]", "one of 22, 3000"),
        ("x-skiff: {host: a.example}, network_mode: none", "has no network"),
        ("x-skiff: {host: a.example}}, b: {image: i, x-skiff: {host: [A.example]}", "both have the host a.example"),
    ] {
        let error = service(keys).unwrap_err();
        assert!(error.contains(expected), "{keys}: {error}");
    }
}

#[test]
fn traefik_middlewares_that_restrict_access_fail_closed() {
    let convert = |labels: &[&str]| {
        let labels = ["routers.r.rule=Host(`a.example`) && (PathPrefix(`/x`) || Path(`/y`))"].iter().chain(labels);
        let labels: Vec<_> = labels.map(|label| format!("traefik.http.{label}")).collect();
        let text = json!({"services": {"a": {"image": "i", "labels": labels}}}).to_string();
        let record = Record { has_ingresses: true, ..Record::default() };
        with_settings(&[("compose.yaml", text.as_bytes())], Settings { record, ..Settings::default() })
    };

    let uses = "routers.r.middlewares=m";
    for (labels, expected) in [
        (&[uses, "middlewares.m.compress=true"][..], None),
        (&[uses, "middlewares.m.basicAuth.users=u:p"], Some("auth-secret")),
        (&[uses, "middlewares.m.ipallowlist.sourcerange=192.0.2.0/24"], Some("allowlist")),
        (&[uses, "middlewares.m.basicauth.users="], Some("denylist")),
        (&[uses, "middlewares.m.forwardauth.address=http://auth"], Some("denylist")),
        (&[uses, "middlewares.m.chain.middlewares=m"], Some("denylist")),
        (&["routers.r.middlewares=sso@file"], Some("denylist")),
        (&["routers.r.entrypoints=internal"], Some("denylist")),
    ] {
        let conversion = convert(labels).unwrap();
        let ingresses = conversion.objects().filter(|object| object["kind"] == "Ingress").map(Value::to_string);
        let found =
            ingresses.map(|text| ["denylist", "allowlist", "auth-secret"].into_iter().find(|key| text.contains(key)));
        assert_eq!(found.collect::<Vec<_>>(), [expected; 2], "{labels:?}");
    }

    assert!(convert(&[uses, "routers.r.rule=PathRegexp(`^/admin`)"]).unwrap_err().contains("restricts access"));
}

#[test]
fn a_mount_point_that_loses_its_source_keeps_its_data() {
    for node in [Some("n"), None] {
        let first = with_settings(&[WITH_FOLDER], after(&Conversion::default(), node)).unwrap();
        let settings = Settings { deployed: vec![object(&first, "Deployment", "a").clone()], ..after(&first, None) };
        let second = with_settings(&[("compose.yaml", b"services: {a: {image: i, volumes: [/data]}}")], settings);
        assert_eq!(pod(&second.unwrap(), "a"), pod(&first, "a"));
    }
}

#[test]
fn volumes_from_shares_volumes_and_folders() {
    let file = b"services:
      backup: {image: i, volumes_from: ['db:ro'], volumes: ['other:/own']}
      db: {image: i, volumes: ['data:/data', /anonymous, './files:/files', 'data:/own'], tmpfs: /tmp}
volumes: {data: , other: }";
    let conversion = project(&[("compose.yaml", file)], Some("n1")).unwrap();
    let source = |service, target: &str| {
        let pod = pod(&conversion, service);
        let mount =
            pod["containers"][0]["volumeMounts"].as_array()?.iter().find(|mount| mount["mountPath"] == target)?;
        let volume = pod["volumes"].as_array()?.iter().find(|volume| volume["name"] == mount["name"])?;
        Some((volume.get("hostPath").unwrap_or(volume), mount["readOnly"] == true))
    };

    for target in ["/data", "/anonymous", "/files"] {
        assert_eq!(source("backup", target), Some((source("db", target).unwrap().0, true)), "{target}");
    }
    assert_eq!(source("backup", "/own").unwrap().0["name"], "other");
    assert_eq!(source("backup", "/tmp"), None);
    assert_eq!(pod(&conversion, "backup")["nodeSelector"], pod(&conversion, "db")["nodeSelector"]);
}

#[test]
fn settings_that_restrict_a_service_apply() {
    let file = b"services:
      a: {image: i, ports: ['81:80'], label_file: labels, deploy: {update_config: {order: stop-first}}}
networks: {default: {driver_opts: {com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}}}";
    let labels = b"traefik.http.routers.a.rule=Host(`a.test`)
traefik.http.services.a.loadbalancer.server.port=80
traefik.http.routers.a.middlewares=lan
traefik.http.middlewares.lan.ipallowlist.sourcerange=192.0.2.0/24";
    let settings = Settings { record: Record { has_ingresses: true, ..Record::default() }, ..Settings::default() };
    let conversion = with_settings(&[("compose.yaml", file), ("labels", labels)], settings).unwrap();

    assert_eq!(object(&conversion, "Deployment", "a")["spec"]["strategy"]["type"], "Recreate");
    assert!(conversion.objects().all(|object| object["spec"]["type"] != "LoadBalancer"));
    let ingress = conversion.objects().find(|object| object["kind"] == "Ingress").unwrap();
    assert!(ingress["metadata"]["annotations"].to_string().contains("192.0.2.0/24"));
}

fn has_mount(conversion: &Conversion, target: &str) -> bool {
    let mounts = pod(conversion, "a")["containers"][0]["volumeMounts"].as_array().unwrap();
    mounts.iter().any(|mount| mount["mountPath"] == target)
}

#[test]
fn an_edited_record_makes_no_other_file_leave_this_machine() {
    let private = skiff_test_support::temp_dir("private");
    std::fs::write(private.path().join("key"), "secret").unwrap();
    let path = private.path().to_str().unwrap();

    let text = format!(
        "services: {{a: {{image: i, volumes: ['./data:/data', 'v:/v', '{path}:/node:ro']}}}}\nvolumes: {{v: }}"
    );
    let files = [("compose.yaml", text.as_bytes()), ("data/own", b"x")];
    let first = project(&files, None).unwrap();
    let claim = first.fills.keys().next().unwrap();

    let in_volume = json!({"volume": {"claim": "new", "path": ""}});
    for edit in [
        json!({"unfilled": {"v": path}}),
        json!({"unfilled": {claim: path}}),
        json!({"binds": {"data": {"source": path, "place": in_volume}}}),
        json!({"binds": {path: {"source": path, "place": in_volume}}, "unfilled": {"new": path}}),
        json!({"binds": {path: {"source": path, "place": "copy"}}}),
    ] {
        let record = skiff_json::from_value(edit.clone()).unwrap();
        let copies = vec![pod(&first, "a")["volumes"][2]["name"].as_str().unwrap().to_owned()];
        let second = with_settings(&files, Settings { record, copies, ..after(&first, None) }).unwrap();

        assert!(second.fills.values().all(|source| source.ends_with("My_Shop/data")), "{edit}: {:?}", second.fills);
        assert!(second.objects().all(|object| object["data"].is_null()), "{edit}");
    }
}

#[test]
fn an_interrupted_copy_is_repeated_from_the_whole_folder_or_reported() {
    let text: &[u8] =
        b"services: {a: {image: i, volumes: ['./data/out:/in:ro']}, b: {image: i, volumes: ['./data:/d']}}";
    let files = [("compose.yaml", text), ("data/out/x", b"x")];
    let first = project(&files, None).unwrap();

    let repeated = with_settings(&files, Settings { services: vec!["a".into()], ..after(&first, None) }).unwrap();
    assert!(repeated.fills.values().next().unwrap().ends_with("data"), "{:?}", repeated.fills);

    let elsewhere = with_settings(&files[..1], after(&first, None)).unwrap();
    assert!(elsewhere.missing[0].contains("was interrupted"), "{:?}", elsewhere.missing);
}

#[test]
fn printed_manifests_have_the_content_of_writable_mounts() {
    let large = vec![0; 200 << 10];
    for (mount, class, expected) in [
        ("./conf:/c", None, "configMap"),
        ("./conf/x.conf:/etc/x.conf", None, "configMap"),
        ("./large:/d", None, "hostPath"),
        ("/srv/media:/m", None, "hostPath"),
        ("./new:/d", None, "persistentVolumeClaim"),
        ("./conf:/c", Some("local-path".to_owned()), "persistentVolumeClaim"),
    ] {
        let text = format!("services: {{a: {{image: i, volumes: ['{mount}']}}}}");
        let files = [("compose.yaml", text.as_bytes()), ("conf/x.conf", b"the-setting"), ("large/db", &large)];
        let record = Record { storage_class: class, ..Record::default() };
        let conversion =
            with_settings(&files, Settings { prints_manifests: true, record, ..Settings::default() }).unwrap();

        assert!(pod(&conversion, "a")["volumes"][0].get(expected).is_some(), "{mount}: {conversion:?}");
        let has_content = conversion.objects().any(|object| object["data"]["x.conf"] == "the-setting");
        assert_eq!(has_content, expected == "configMap", "{mount}");
    }
}

#[test]
fn a_new_volume_hides_no_files_of_an_earlier_release() {
    for (file, own_node, node, is_earlier, has_volume, warning) in [
        ("pg/data/rows", Some("n"), None, true, false, "keeps /db/data"),
        ("pg/data/rows", None, None, true, false, "keeps /db/data"),
        ("other", None, Some("n"), true, false, "keeps /db/data"),
        ("pg/other", Some("n"), None, true, true, ""),
        ("pg/data/rows", Some("n"), None, false, true, "hides the files"),
    ] {
        let files = [("compose.yaml", &b"services: {a: {image: i, volumes: ['./pg:/db']}}"[..]), (file, b"x")];
        let images = [("i".into(), json!({"Id": "1", "Volumes": {"/db/data": {}}}))].into();
        let record = Record { images, may_predate_records: Some(is_earlier), ..Record::default() };
        let settings =
            Settings { record, own_node: own_node.map(Into::into), node: node.map(Into::into), ..Settings::default() };

        let first = with_settings(&files, settings).unwrap();
        assert_eq!(has_mount(&first, "/db/data"), has_volume, "{first:?}");
        assert!(first.warnings.concat().contains(warning), "{:?}", first.warnings);

        let second = with_settings(&files, after(&first, own_node)).unwrap();
        assert_eq!(has_mount(&second, "/db/data"), has_volume, "{second:?}");
    }
}

#[test]
fn a_service_of_an_earlier_release_stays_with_its_volumes() {
    for (mount, claim_node, volume, node) in [
        ("./conf:/conf", "far", "configMap", None),
        ("./conf:/conf:ro", "far", "configMap", None),
        ("/run/systemd:/host:ro", "far", "hostPath", Some("far")),
        ("./conf:/conf", "own", "hostPath", Some("own")),
    ] {
        let text = format!("services: {{a: {{image: i, volumes: ['{mount}', 'data:/data']}}}}\nvolumes: {{data: }}");
        let settings = Settings {
            own_node: Some("own".into()),
            claims: [("data".into(), json!({"metadata": {"name": "data"}}))].into(),
            claim_nodes: [("data".into(), claim_node.into())].into(),
            ..Settings::default()
        };
        let conversion = with_settings(&[("compose.yaml", text.as_bytes()), ("conf/a", b"a")], settings).unwrap();

        assert!(pod(&conversion, "a")["volumes"][0].get(volume).is_some(), "{mount}: {conversion:?}");
        assert_eq!(pod(&conversion, "a")["nodeSelector"]["kubernetes.io/hostname"].as_str(), node, "{mount}");
    }
}

fn with_image_volume(record: Record) -> Record {
    Record { images: [("i".into(), json!({"Id": "1", "Volumes": {"/db/data": {}}}))].into(), ..record }
}

fn workloads(conversion: &Conversion) -> Vec<Value> {
    conversion.services.iter().map(|service| service.objects.last().unwrap().clone()).collect()
}

#[test]
fn a_rebuilt_record_keeps_the_volume_below_a_mount() {
    let files = [("compose.yaml", &b"services: {a: {image: i, volumes: ['n:/db']}}\nvolumes: {n: }"[..])];
    let record = with_image_volume(Record::default());
    let first = with_settings(&files, Settings { record, ..Settings::default() }).unwrap();

    let adopted_mounts = [("a".into(), vec!["/db".into(), "/db/data".into()])].into();
    let record = with_image_volume(Record { adopted_mounts, ..Record::default() });
    let second =
        with_settings(&files, Settings { record, deployed: workloads(&first), ..after(&first, None) }).unwrap();
    assert_eq!(pod(&first, "a"), pod(&second, "a"));
}

#[test]
fn only_a_new_claim_at_an_images_volume_can_take_the_containers_files() {
    for (mount, is_new_claim) in
        [("/db/data", true), ("n:/db/data/", true), ("old:/db/data", false), ("./pg:/db/data", false)]
    {
        let text = format!("services: {{a: {{image: i, volumes: ['{mount}']}}}}\nvolumes: {{n: , old: }}");
        let settings = Settings {
            record: with_image_volume(Record::default()),
            claims: [("old".into(), json!({"metadata": {"name": "old"}}))].into(),
            own_node: Some("n".into()),
            ..Settings::default()
        };

        let conversion = with_settings(&[("compose.yaml", text.as_bytes())], settings).unwrap();
        let converted = &conversion.services[0];
        assert_eq!(converted.image_volumes.len(), usize::from(is_new_claim), "{mount}");
        assert_eq!(converted.mounted_image_volumes.len(), usize::from(!is_new_claim), "{mount}");
    }
}

#[test]
fn replicas_return_from_zero_with_their_own_volumes() {
    let files = [("compose.yaml", &b"services: {a: {image: i}}"[..])];
    let mut last = Conversion { record: with_image_volume(Record::default()), ..Conversion::default() };

    for count in [2, 0, 0, 2] {
        let settings =
            Settings { scale: [("a".into(), count)].into(), deployed: workloads(&last), ..after(&last, None) };
        last = with_settings(&files, settings).unwrap();
        assert!(pod(&last, "a")["volumes"][0]["ephemeral"].is_object(), "{count}: {last:?}");
    }
}

#[test]
fn each_replica_has_an_address_unless_names_resolve_to_pods() {
    for (keys, expected) in [
        ("", "a--address"),
        ("scale: 2", "a--address,a--address-2"),
        ("scale: 0", "a--address"),
        ("scale: 17", ""),
        ("deploy: {mode: global}", ""),
        ("deploy: {endpoint_mode: dnsrr}", ""),
        ("network_mode: host", ""),
    ] {
        let conversion = service(keys).unwrap();
        let name = object(&conversion, "Service", "a");
        assert_eq!(name["metadata"]["annotations"]["skiff.dev/addresses"], expected, "{keys}");

        let addresses = conversion.objects().filter(|object| skiff_compose::addresses::is_implied(object));
        assert_eq!(addresses.count(), expected.split_terminator(',').count(), "{keys}");
    }
}

#[test]
fn a_rollback_to_a_release_without_addresses_keeps_them() {
    let present: Vec<_> = service("container_name: b").unwrap().objects().cloned().collect();
    let names = || present.iter().filter(|object| object["spec"]["clusterIP"] == "None").cloned();

    let mut earlier: Vec<_> = names().collect();
    for name in &mut earlier {
        name["metadata"]["annotations"] = json!({});
    }
    skiff_compose::addresses::keep_in(&mut earlier, &present);

    assert_eq!(Vec::from_iter(earlier.iter().map(skiff_types::meta::name)), ["a--address", "a", "b"]);
    assert_eq!(earlier[2]["metadata"]["annotations"]["skiff.dev/addresses"], "a--address");

    let with_pod_addresses: Vec<_> = service("deploy: {endpoint_mode: dnsrr}").unwrap().objects().cloned().collect();
    let mut restored = with_pod_addresses.clone();
    skiff_compose::addresses::keep_in(&mut restored, &present);
    assert_eq!(restored, with_pod_addresses);
}

#[test]
fn host_names_reach_the_pod() {
    for (keys, hostname, names) in [
        ("", None, None),
        ("hostname: mail.example.org", Some("mail.example.org"), Some("mail.example.org,mail,a")),
        ("hostname: mail, domainname: example.org", None, Some("mail.example.org,mail,a")),
        ("hostname: mail.org, domainname: org", Some("mail.org"), Some("mail.org,mail.org.org,mail,a")),
        ("container_name: live-dev.base_live", None, Some("a,live-dev.base_live")),
    ] {
        let conversion = service(keys).unwrap();
        let template = &object(&conversion, "Deployment", "a")["spec"]["template"];

        assert_eq!(template["spec"]["hostnameOverride"].as_str(), hostname, "{keys}");
        assert_eq!(template["metadata"]["annotations"]["skiff.dev/pod-names"].as_str(), names, "{keys}");
        assert!(conversion.warnings.is_empty(), "{keys}: {:?}", conversion.warnings);
    }
}

#[test]
fn a_swarm_stack_gets_no_warning_about_keys_that_apply() {
    let router =
        ["traefik.http.routers.r.rule=Host(`a.example`)", "traefik.http.services.r.loadbalancer.server.port=80"];
    let services = json!({
        "a": {"image": "i", "deploy": {"labels": router}, "secrets": ["token"]},
        "b": {"image": "i", "deploy": {"labels": ["traefik.enable=false"]}},
        "c": {"image": "i", "labels": ["traefik.http.middlewares.m.stripprefix.prefixes=/x"]},
        "d": {"image": "i", "deploy": {"labels": ["team=shop"]}},
    });
    let networks = json!({"default": {"driver": "overlay", "attachable": true}});
    let text =
        json!({"services": services, "networks": networks, "secrets": {"token": {"external": true}}}).to_string();
    let settings = Settings { record: Record { has_ingresses: true, ..Record::default() }, ..Settings::default() };

    let conversion = with_settings(&[("compose.yaml", text.as_bytes())], settings).unwrap();
    assert_eq!(conversion.warnings, ["services.d.deploy.labels is not supported and has no effect"]);
    assert_eq!(conversion.externals.len(), 1);
}

/// Converts a file for a cluster that runs `before`.
fn update(file: &str, before: &Conversion) -> Conversion {
    let deployed: Vec<_> = before.services.iter().filter_map(|service| service.objects.last().cloned()).collect();
    let settings = Settings { deployed, nonce: Some(1), record: before.record.clone(), ..Settings::default() };
    with_settings(&[("compose.yaml", file.as_bytes())], settings).unwrap()
}

#[test]
fn scaling_changes_neither_the_pod_nor_its_steps() {
    for (keys, from, to) in [("", 1, 2), ("networks: {default: {aliases: [b]}}", 1, 3), ("volumes: [/cache]", 2, 1)] {
        let file =
            |count| format!("services: {{a: {{image: i, pre_start: [{{command: x}}], scale: {count}, {keys}}}}}");
        let first = update(&file(from), &Conversion::default());
        let scaled = update(&file(to), &first);

        let [old, new] = [&first, &scaled].map(|conversion| &object(conversion, "Deployment", "a")["spec"]["template"]);
        assert_eq!(old, new, "{keys}");
        assert_eq!(object(&first, "Job", "a-pre-start-1"), object(&scaled, "Job", "a-pre-start-1"), "{keys}");

        let edited = file(to).replace("image: i", "image: j");
        assert_eq!(pod(&update(&edited, &scaled), "a"), pod(&update(&edited, &Conversion::default()), "a"), "{keys}");
    }
}

#[test]
fn ulimits_replace_no_pod_of_an_earlier_release() {
    let mut first = update("services: {a: {image: i}}", &Conversion::default());
    let file = "services: {a: {image: i, ulimits: {memlock: -1}}}";
    let capabilities = json!({"add": ["SYS_RESOURCE"], "drop": ["SYS_RESOURCE"]});
    assert_eq!(pod(&update(file, &first), "a")["containers"][0]["securityContext"]["capabilities"], capabilities);

    first.record.with_ulimits.clear();
    let upgraded = update(file, &first);
    assert_eq!(object(&upgraded, "Deployment", "a"), object(&first, "Deployment", "a"));
    assert!(upgraded.warnings[0].contains("--force-recreate a"));
}

#[test]
fn jobs_and_steps_inherit_their_settings() {
    let file = "services:
  a:
    image: i
    user: '7'
    environment: [A=1]
    pre_start:
      - {command: x, environment: [B=2]}
      - image: j
        user: !reset null
        environment: !override [C=3]
jobs:
  base: {build: ., triggers: {manual: true}}
  b: {extends: base, triggers: {schedule: ['0 3 * * *', {cron: '0 4 * * *', timezone: Europe/Paris}]}}
  c: {extends: b, profiles: [rare]}";
    let conversion = update(file, &Conversion::default());

    let names: Vec<_> = conversion.services.iter().map(|service| service.name.as_str()).collect();
    assert_eq!(names, ["a-pre-start-1", "a-pre-start-2", "a", "b", "b-schedule-2"]);
    let [first, second] = [names[0], names[1]].map(|name| &pod(&conversion, name)["containers"][0]);
    assert_eq!(first["env"], json!([{"name": "A", "value": "1"}, {"name": "B", "value": "2"}]));
    assert_eq!(second["env"], json!([{"name": "C", "value": "3"}]));
    assert!(first["securityContext"]["runAsUser"] == 7 && second["securityContext"].is_null());

    let later = object(&conversion, "CronJob", "b-schedule-2");
    assert_eq!(later["spec"]["timeZone"], "Europe/Paris");
    assert_eq!(skiff_compose::template(later)["spec"]["containers"][0]["image"], "skiff.local/my-shop/b:latest");
}

#[test]
fn a_job_in_the_extension_extends_a_service_without_its_traffic() {
    let base =
        "services: {web: {image: i, environment: [A=1, B=2], ports: ['80:80'], restart: always, x-skiff: {host: a.b}}}";
    let job =
        "extends: {file: compose.yaml, service: web}, environment: !override [C=3], triggers: {schedule: ['@daily']}";
    let convert =
        |more: String| project(&[("compose.yaml", base.as_bytes()), ("compose.override.yaml", more.as_bytes())], None);

    let conversion = convert(format!("x-skiff: {{jobs: {{nightly: {{{job}}}}}}}")).unwrap();
    let objects = &conversion.services.iter().find(|service| service.name == "nightly").unwrap().objects;
    assert!(objects.iter().all(|object| object["kind"] != "Ingress" && object["spec"]["type"] != "LoadBalancer"));
    let pod = &object(&conversion, "CronJob", "nightly")["spec"]["jobTemplate"]["spec"]["template"]["spec"];
    assert_eq!(pod["containers"][0]["env"], json!([{"name": "C", "value": "3"}]));

    let misspelled = convert(format!("x-skiff: {{job: {{nightly: {{{job}}}}}}}")).unwrap();
    assert!(misspelled.key_warnings.iter().any(|warning| warning.contains("x-skiff.job has no effect")));

    let only_jobs = "{services: {a: {image: i}}, x-skiff: {jobs: {b: {image: i, triggers: {schedule: ['@daily']}}}}}";
    assert!(project(&[("compose.yaml", only_jobs.as_bytes())], None).unwrap().warnings.is_empty());

    let reversed = convert(format!("{{jobs: {{nightly: {{{job}}}}}, services: {{b: {{extends: nightly}}}}}}"));
    assert!(reversed.unwrap_err().contains("cannot extend the job nightly"));
}

#[test]
fn mistakes_in_jobs_and_steps_are_named() {
    for (keys, job, expected) in [
        ("", "", "jobs.b needs `triggers"),
        ("", "triggers: {schedule: [daily]}", "jobs.b.triggers.schedule[0]"),
        ("", "triggers: {schedule: [{cron: '@daily', concurrency: allow}]}", "forbid or queue"),
        ("", "triggers: {manual: true}, depends_on: [b]", "cycle: b -> b"),
        ("depends_on: [b]", "triggers: {manual: true}", "cannot depend on the job b"),
        ("pre_start: [{ports: [80]}]", "triggers: {manual: true}", "pre_start[0].ports is a key of services"),
    ] {
        let file = format!("services: {{a: {{image: i, {keys}}}}}\njobs: {{b: {{image: i, {job}}}}}");
        let error = project(&[("compose.yaml", file.as_bytes())], None).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_running_value_is_not_blanked_although_the_record_lacks_its_variable() {
    for keys in ["environment: {URL: 'db://${KEY}@db'}", "environment: [KEY]", "command: 'serve --key=${KEY}'"] {
        let text = format!("services: {{a: {{image: i, {keys}}}}}");
        let files = [("compose.yaml", text.as_bytes()), (".env", b"KEY=1".as_slice())];

        for (first_files, problems) in [(&files[..], 1), (&files[..1], 0)] {
            let deployed = vec![object(&project(first_files, None).unwrap(), "Deployment", "a").clone()];
            let second = with_settings(&files[..1], Settings { deployed, ..Settings::default() }).unwrap();

            assert_eq!(second.missing.len(), problems, "{keys}");
        }
    }
}

#[test]
fn a_variable_that_an_override_replaces_is_not_missed() {
    let files: [(_, &[u8]); 2] = [
        ("compose.yaml", b"services: {a: {image: i, environment: ['KEY=${KEY}'], command: 'serve ${MODE}'}}"),
        ("compose.override.yaml", b"services: {a: {environment: [KEY=1], command: work}}"),
    ];
    let deployed = vec![object(&project(&files, None).unwrap(), "Deployment", "a").clone()];

    let second = with_settings(&files, Settings { deployed, ..Settings::default() }).unwrap();
    assert!(second.missing.is_empty(), "{:?}", second.missing);
}

#[test]
fn the_missing_file_of_a_shared_secret_is_reported_once() {
    let text =
        "{services: {a: {image: i, secrets: [key]}, b: {image: i, secrets: [key]}}, secrets: {key: {file: key}}}";
    let missing = project(&[("compose.yaml", text.as_bytes())], None).unwrap().missing;

    assert!(matches!(&missing[..], [only] if only.contains("/key does not exist; create it")), "{missing:?}");
}

use super::*;

const USERS: &str = "me:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=";

/// Labels from lines of `KEY=VALUE`, where `r.`, `m.` and `s.` abbreviate the prefixes.
fn labels(lines: &str) -> Labels {
    let label = |line: &str| {
        let (key, value) = line.trim().split_once('=').unwrap();
        let key = match key.split_once('.').unwrap() {
            ("r", key) => format!("traefik.http.routers.{key}"),
            ("m", key) => format!("traefik.http.middlewares.{key}"),
            ("s", key) => format!("traefik.http.services.{key}"),
            _ => key.to_owned(),
        };
        (key, value.replace("USERS", USERS))
    };
    lines.lines().map(label).collect()
}

/// Publishes a service with one port. Another service defines middlewares.
fn read(lines: &str) -> (JobRequest, String) {
    let other = labels(
        "m.password.basicAuth.users=USERS
         m.lan.ipwhitelist.sourcerange=10.0.0.0/8, ::1
         m.both.chain.middlewares=password@docker,lan,both
         m.tls.redirectscheme.scheme=https
         m.strip.stripprefix.prefixes=/x
         m.sso.forwardauth.address=http://authelia:9091/verify
         m.sso.forwardauth.authResponseHeaders=Remote-User
         m.limit.ratelimit.average=1
         s.other.loadbalancer.server.port=1",
    );
    let (own, mut job) = (labels(lines), JobRequest::new(["true"]));
    job.ports = vec!["8080:80".into()];
    let warnings = Routers::new([&other, &own], &Budget::default()).publish(&own, &mut job);
    (job, warnings.join("\n"))
}

#[test]
fn plain_routers_become_published_names() {
    for (lines, expected) in [
        (
            "r.a.rule=Host(`a.b`)\nr.b.rule=Host(`a.b`)\nr.b.tls.certresolver=le\ns.a.loadbalancer.server.port=81",
            &["a.b=81"][..],
        ),
        (
            "r.a.rule=Host(`a.b`) && PathPrefix(`/api`) || Host(\"c.d\", 'e.f')",
            &["a.b/api", "c.d", "e.f"],
        ),
        (
            "r.a.rule=(Host(`a`) || Host(`b`)) && PathPrefix(`/x`)",
            &["a/x", "b/x"],
        ),
        (
            "r.a.rule=Host(`a.b`)\nr.a.service=one\ns.one.loadbalancer.server.port=1\ns.two.loadbalancer.server.port=2",
            &["a.b=1"],
        ),
        ("r.a.rule=Host(`a.b`)\ntraefik.enable=false", &[]),
    ] {
        let (job, warnings) = read(lines);
        assert_eq!(job.publish, expected, "{lines}");
        assert!(job.routes.is_empty() && warnings.is_empty(), "{warnings}");
    }
}

#[test]
fn middlewares_become_options() {
    let (job, warnings) = read(
        "r.web.rule=Host(`a.b`) && PathPrefix(`/x`)
         r.web.entrypoints=web
         r.web.middlewares=tls
         r.tls.rule=Host(`a.b`) && PathPrefix(`/x`)
         r.tls.entryPoints=web-secure
         r.tls.middlewares=both,sso,strip,safe
         m.safe.headers.stsSeconds=60
         m.safe.headers.stsPreload=true
         m.safe.headers.frameDeny=true
         m.safe.headers.customRequestHeaders.X-A=1
         s.a.loadbalancer.server.scheme=h2c",
    );
    assert!(job.publish.is_empty() && warnings.is_empty(), "{warnings}");
    let expected = serde_json::json!([{
        "publish": "a.b/x",
        "path_match": "starts-with",
        "https_only": true,
        "allow": ["10.0.0.0/8", "::1"],
        "basic_auth": { "users": [USERS] },
        "forward_auth": { "url": "http://authelia:9091/verify", "response_headers": ["Remote-User"] },
        "strip_prefix": ["/x"],
        "request_headers": { "x-a": "1" },
        "response_headers": { "strict-transport-security": "max-age=60; preload", "x-frame-options": "DENY" },
        "protocol": "h2c",
    }]);
    assert_eq!(serde_json::to_value(job.routes).unwrap(), expected);
}

#[test]
fn a_router_that_is_not_honoured_is_not_published() {
    for (lines, expected) in [
        ("r.a.rule=HostRegexp(`.*`)", "only Host"),
        ("r.a.rule=PathPrefix(`/x`)", "only Host"),
        ("r.a.rule=Host(`a.b`) && !Path(`/x`)", "only Host"),
        ("r.a.rule=Host(`a.b`) && ClientIP(`10.0.0.1`)", "only Host"),
        ("r.a.rule=Host(`a b`)", "not a valid host name"),
        (
            "r.a.middlewares=password@file",
            "`password@file` is not defined",
        ),
        (
            "r.a.middlewares=limit,none",
            "ratelimit.average`, which is not supported; middleware `none`",
        ),
        ("r.a.middlewares=strip,sso", "must come first"),
        (
            "r.a.middlewares=lan,x\nm.x.ipallowlist.sourcerange=::2",
            "second",
        ),
        (
            "r.a.middlewares=x\nm.x.ipallowlist.sourcerange=",
            "sourcerange",
        ),
        (
            "r.a.middlewares=x\nm.x.basicauth.users=me:secret",
            "middlewares `x` are invalid",
        ),
        (
            "r.a.middlewares=lan\nm.lan.ipwhitelist.sourcerange=::2",
            "conflicting",
        ),
        ("r.a.entrypoints=websecure,vpn", "entry points"),
        ("r.a.tls.options=mtls@file", "TLS options"),
        ("r.a.service=api@internal", "not this container"),
        ("r.a.service=other", "not this container"),
        ("s.a.loadbalancer.server.scheme=ftp", "not supported"),
        (
            "r.b.rule=Host(`a.b`)\nr.b.middlewares=password",
            "same rule",
        ),
        (
            "r.b.rule=Host(`a.b`) && PathPrefix(`/admin`)\nr.b.middlewares=x@file",
            "requests of router `b`",
        ),
        (
            "r.b.rule=Host(`a.b`) && Method(`PUT`)\nr.b.middlewares=password",
            "requests of router `b`",
        ),
        (
            "r.a.entrypoints=web\nr.a.middlewares=tls\nr.b.rule=Host(`a.b`)\nr.b.tls=true\nr.b.middlewares=x",
            "`x` is not defined",
        ),
    ] {
        let (job, warnings) = read(&format!("r.a.rule=Host(`a.b`)\n{lines}"));
        assert!(job.publish.is_empty() && job.routes.is_empty(), "{lines}");
        assert!(
            warnings.contains(expected) && warnings.contains("x-publish"),
            "{lines}: {warnings}"
        );
        assert!(!warnings.contains("secret"), "{warnings}");
    }
}

#[test]
fn a_longer_path_does_not_escape_a_router_with_a_higher_priority() {
    let (job, warnings) = read(
        "r.all.rule=Host(`a.b`)
         r.all.priority=100
         r.all.middlewares=password
         r.api.rule=Host(`a.b`) && PathPrefix(`/api`)",
    );
    assert!(job.publish.is_empty() && job.routes.len() == 1);
    assert!(warnings.contains("higher priority"), "{warnings}");
}

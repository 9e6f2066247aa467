//! What each cloud answers, according to its public reference.

use super::fake::{Request, State};
use data_encoding::BASE64;
use ipnet::IpNet;
use ring::signature::{RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub struct Response {
    pub status: u16,
    pub etag: usize,
    pub text: String,
}

fn ok(text: impl ToString) -> Response {
    Response { status: 200, etag: 0, text: text.to_string() }
}

fn error(status: u16) -> Response {
    Response { status, ..ok(json!({ "error": { "message": "refused" } })) }
}

pub fn aws_error(status: u16, code: &str) -> Response {
    Response {
        status,
        ..ok(format!(
            "<Response><Errors><Error><Code>{code}</Code><Message>refused</Message></Error></Errors></Response>"
        ))
    }
}

fn token(state: &State) -> String {
    format!("secret{}", state.credentials)
}

/// The host that an ID or an address names by its last digit.
fn host_in(id: &(impl ToString + ?Sized)) -> Option<usize> {
    id.to_string().trim_end_matches('"').chars().last()?.to_digit(10).map(|digit| digit as usize)
}

pub fn metadata(state: &State, request: &Request) -> Response {
    let (host, token) = (request.host, token(state));
    let path = request.target.split('?').next().unwrap();
    let (service, last) =
        (path.split('/').nth(1).unwrap(), path.trim_end_matches('/').rsplit('/').next().unwrap());
    let is_allowed = match service {
        "latest" => request.method == "PUT" || request.header("x-aws-ec2-metadata-token") == "session",
        "computeMetadata" => request.header("metadata-flavor") == "Google",
        "opc" => request.header("authorization") == "Bearer Oracle",
        _ => last.ends_with("id") || request.header("metadata") == "true",
    };
    match (service, last) {
        _ if !is_allowed => error(401),
        ("latest", "token") => ok("session"),
        ("latest", "mac") => ok("02:00:00:00:00:01"),
        ("latest", "region") => ok("eu-west-1"),
        ("latest", "vpc-id") => ok("vpc-1"),
        ("latest", "interface-id") => ok(format!("eni-{host}")),
        ("latest", "subnet-ipv4-cidr-block") => ok("10.0.0.0/24"),
        ("latest", "subnet-ipv6-cidr-blocks") => ok("fd00::/64"),
        ("latest", "vpc-ipv4-cidr-blocks") => ok("10.0.0.0/16"),
        ("latest", "local-ipv4s") if state.holders[0] == Some(host) => {
            ok(format!("10.0.0.1{host}\n{}", state.vip))
        }
        ("latest", "local-ipv4s") => ok(format!("10.0.0.1{host}")),
        ("latest", "security-credentials") => ok("role"),
        ("latest", "role") => ok(json!({ "AccessKeyId": "ASIA", "SecretAccessKey": "key", "Token": token })),
        (_, "id" | "instance-id") => ok(host),
        (_, "token") => ok(json!({ "access_token": token })),
        ("metadata", "instance") => {
            let interface = json!({ "macAddress": "020A", "ipv4": { "ipAddress": [{ "privateIpAddress": format!("10.0.0.1{host}") }] } });
            ok(
                json!({ "compute": { "subscriptionId": "s", "resourceGroupName": "g" }, "network": { "interface": [interface] } }),
            )
        }
        ("computeMetadata", "network") => ok("projects/42/networks/default"),
        ("computeMetadata", "zone") => ok(format!("projects/42/zones/z{host}")),
        ("computeMetadata", "scopes") => ok("https://www.googleapis.com/auth/cloud-platform"),
        ("computeMetadata", "project-id") => ok("shop"),
        ("computeMetadata", "name") => ok(format!("lb{host}")),
        ("opc", "regionInfo") => {
            ok(json!({ "regionIdentifier": "eu-frankfurt-1", "realmDomainComponent": "oraclecloud.com" }))
        }
        ("opc", "vnics") => {
            ok(json!([{ "vnicId": format!("vnic{host}"), "subnetCidrBlock": "10.0.0.0/24" }]))
        }
        ("opc", file) => {
            ok(std::fs::read_to_string(format!("/run/{}", file.replace("intermediate", "cert"))).unwrap())
        }
        _ => error(404),
    }
}

pub fn answer(state: &mut State, request: &Request) -> Response {
    let path: Vec<&str> = request.target.split('?').next().unwrap().split('/').skip(1).collect();
    let body: Value = serde_json::from_str(&request.body).unwrap_or_default();
    let may_write = !state.denied.contains(&request.host);
    match path[..] {
        [""] => aws(state, request),
        ["20160918", ..] | ["v1", "x509"] => oracle(state, request, &path[1..], &body),
        _ if request.header("authorization") != format!("Bearer {}", token(state)) => error(401),
        ["v1", "projects", "42:testIamPermissions"] => ok(if may_write { body } else { json!({}) }),
        _ if request.method != "GET" && !may_write => error(403),
        ["subscriptions", "s", ..] => azure(state, request, &path, &body),
        ["compute", "v1", "projects", _, ..] => google(state, request, &path[4..], &body),
        // Hetzner Cloud.
        ["floating_ips"] if request.target.ends_with("&page=1") => {
            ok(json!({ "floating_ips": [], "meta": { "pagination": { "next_page": 2 } } }))
        }
        ["floating_ips"] => {
            let ip = if state.vip.is_ipv4() {
                state.vip.to_string()
            } else {
                IpNet::new(state.vip, 64).unwrap().trunc().to_string()
            };
            ok(json!({ "floating_ips": [{ "id": 7, "ip": ip, "server": state.holders[0] }] }))
        }
        ["floating_ips", "7"] => ok("{}"),
        ["floating_ips", "7", "actions", "assign"] => assign(state, request, &body["server"]),
        // DigitalOcean.
        ["v2", "droplets", _] => ok("{}"),
        ["v2", "reserved_ips", _] => {
            ok(json!({ "reserved_ip": { "locked": false, "droplet": { "id": state.holders[0] } } }))
        }
        ["v2", "reserved_ips", _, "actions"] if body["type"] == "assign" => {
            assign(state, request, &body["droplet_id"])
        }
        _ => error(404),
    }
}

fn assign(state: &mut State, request: &Request, host: &Value) -> Response {
    state.assign(0, host_in(host), request.at);
    ok("{}")
}

fn aws(state: &mut State, request: &Request) -> Response {
    let form: BTreeMap<_, _> = form_urlencoded::parse(request.body.as_bytes()).collect();
    let field = |name: &str| form.get(name).map_or("", |value| value);
    let (host, vip, holder) = (request.host, state.vip.to_string(), state.holders[0]);
    let interface = |host: Option<usize>| {
        host.map(|host| format!("<networkInterfaceId>eni-{host}</networkInterfaceId>")).unwrap_or_default()
    };
    let xml = |text: String| {
        ok(format!("<Response xmlns='http://ec2.amazonaws.com/doc/2016-11-15/'><set>{text}</set></Response>"))
    };
    let (address_tag, block) = if state.vip.is_ipv4() {
        ("privateIpAddress", "CidrBlock")
    } else {
        ("ipv6Address", "Ipv6CidrBlock")
    };
    let (target, net) = (host_in(field("NetworkInterfaceId")), IpNet::from(state.vip).to_string());
    let (table, new) = match field("Action") {
        _ if request.header("x-amz-security-token") != token(state) => {
            return aws_error(400, "RequestExpired");
        }
        "DescribeNetworkInterfaces" if field("Filter.1.Value.1") == vip => return xml(interface(holder)),
        "DescribeNetworkInterfaces" => {
            let vip = if holder == Some(host) {
                format!("<{address_tag}>{vip}</{address_tag}>")
            } else {
                String::new()
            };
            let check = state.no_forwarding.contains(&host);
            return xml(format!(
                "<privateIpAddress>10.0.0.1{host}</privateIpAddress>{vip}<sourceDestCheck>{check}</sourceDestCheck>"
            ));
        }
        "DescribeAddresses" => {
            return xml(format!("<item><allocationId>eipalloc-1</allocationId>{}</item>", interface(holder)));
        }
        "DescribeRouteTables" => {
            let route = |to: &str, host| {
                format!("<item><destination{block}>{to}</destination{block}>{}</item>", interface(host))
            };
            let table = |(id, holder)| {
                let routes = route("0.0.0.0/0", Some(8)) + &route(&net, holder);
                format!("<item><routeTableId>rtb-{id}</routeTableId><routeSet>{routes}</routeSet></item>")
            };
            return xml(state.holders.into_iter().enumerate().map(table).collect());
        }
        _ if state.denied.contains(&host) => return aws_error(403, "UnauthorizedOperation"),
        // The other actions have no dry run.
        "AssociateAddress" | "ReplaceRoute" if field("DryRun") == "true" => {
            return aws_error(412, "DryRunOperation");
        }
        "AssociateAddress"
            if field("AllocationId") == "eipalloc-1" && field("AllowReassociation") == "true" =>
        {
            (0, target)
        }
        "ReplaceRoute" if field(&format!("Destination{block}")) == net => {
            (host_in(field("RouteTableId")).unwrap(), target)
        }
        "AssignPrivateIpAddresses"
            if field("PrivateIpAddress.1") == vip
                && (holder.is_none() || field("AllowReassignment") == "true") =>
        {
            (0, target)
        }
        "AssignIpv6Addresses" if field("Ipv6Addresses.1") == vip && holder.is_none() => (0, target),
        "UnassignIpv6Addresses" if field("Ipv6Addresses.1") == vip && holder == target => (0, None),
        _ => return aws_error(400, "InvalidParameterValue"),
    };
    state.assign(table, new, request.at);
    xml(String::new())
}

fn azure(state: &mut State, request: &Request, path: &[&str], body: &Value) -> Response {
    let net = IpNet::from(state.vip).to_string();
    match path {
        [.., "routeTables"] => {
            let table = usize::from(request.target.contains("skiptoken"));
            let hop = format!("10.0.0.1{}", state.holders[table].unwrap_or(8));
            let properties = json!({ "addressPrefix": net, "nextHopType": "VirtualAppliance", "nextHopIpAddress": hop, "provisioningState": "Succeeded" });
            let id = format!(
                "/subscriptions/s/resourceGroups/g/providers/Microsoft.Network/routeTables/t{table}/routes/vip"
            );
            let next =
                (table == 0).then(|| format!("https://management.azure.com{}&skiptoken=1", request.target));
            ok(
                json!({ "value": [{ "id": id.strip_suffix("/routes/vip"), "properties": { "routes": [{ "id": id, "properties": properties }] } }], "nextLink": next }),
            )
        }
        [.., "permissions"] => {
            let action = if state.denied.contains(&request.host) { "*/read" } else { "Microsoft.Network/*" };
            ok(json!({ "value": [{ "actions": [action], "notActions": [] }] }))
        }
        [.., "networkInterfaces"] => {
            let forwards = !state.no_forwarding.contains(&request.host);
            ok(
                json!({ "value": [{ "id": "nic", "properties": { "macAddress": "02-0A", "enableIPForwarding": forwards } }] }),
            )
        }
        [.., table, "routes", "vip"]
            if request.method == "PUT" && body["properties"]["addressPrefix"] == net =>
        {
            state.assign(
                host_in(table).unwrap(),
                host_in(&body["properties"]["nextHopIpAddress"]),
                request.at,
            );
            ok(body)
        }
        _ => error(404),
    }
}

fn google(state: &mut State, request: &Request, path: &[&str], body: &Value) -> Response {
    const PROJECT: &str = "https://www.googleapis.com/compute/v1/projects/shop";
    match (request.method.as_str(), path) {
        ("GET", ["zones", _, "instances", _]) => {
            return ok(json!({ "canIpForward": !state.no_forwarding.contains(&request.host) }));
        }
        ("GET", ["global", "operations", "operation-1"]) => return ok(json!({ "status": "DONE" })),
        ("GET", ["global", "routes"]) => {
            let route = |name: &str, host: usize, network: &str| {
                let (network, instance) = (
                    format!("{PROJECT}/global/networks/{network}"),
                    format!("{PROJECT}/zones/z{host}/instances/lb{host}"),
                );
                json!({ "name": name, "destRange": IpNet::from(state.vip), "network": network, "nextHopInstance": instance })
            };
            let routes = state.routes.iter().map(|(name, host)| route(name, *host, "default"));
            return ok(json!({ "items": routes.chain([route("staging", 8, "other")]).collect::<Vec<_>>() }));
        }
        ("POST", ["global", "routes"]) => {
            if state
                .routes
                .insert(body["name"].as_str().unwrap().into(), host_in(&body["nextHopInstance"]).unwrap())
                .is_some()
            {
                return error(409);
            }
        }
        ("DELETE", ["global", "routes", name]) if state.routes.remove(*name).is_some() => {}
        _ => return error(404),
    }
    // With several routes, some clients would reach a wrong host.
    state.assign(0, state.routes.values().next().copied().filter(|_| state.routes.len() == 1), request.at);
    ok(json!({ "name": "operation-1", "status": "RUNNING" }))
}

fn oracle(state: &mut State, request: &Request, path: &[&str], body: &Value) -> Response {
    let part = |name: &str| {
        request
            .header("authorization")
            .split(&format!("{name}=\""))
            .nth(1)
            .unwrap()
            .split('"')
            .next()
            .unwrap()
    };
    let line = |name| match name {
        "(request-target)" => format!("{name}: {} {}", request.method.to_lowercase(), request.target),
        _ => format!("{name}: {}", request.header(name)),
    };
    let signed = part("headers").split(' ').map(line).collect::<Vec<_>>().join("\n");
    let (_, pem) = x509_parser::pem::parse_x509_pem(&std::fs::read("/run/cert.pem").unwrap()).unwrap();
    let key = UnparsedPublicKey::new(
        &RSA_PKCS1_2048_8192_SHA256,
        pem.parse_x509().unwrap().public_key().subject_public_key.data.to_vec(),
    );
    match (request.method.as_str(), path) {
        _ if key
            .verify(signed.as_bytes(), &BASE64.decode(part("signature").as_bytes()).unwrap())
            .is_err() =>
        {
            error(401)
        }
        ("POST", ["x509"]) if part("keyId").starts_with("tenancy1/fed-x509-sha256/") => {
            ok(json!({ "token": token(state) }))
        }
        _ if part("keyId") != format!("ST${}", token(state)) => error(401),
        ("GET", ["vnics", _]) => ok(json!({ "subnetId": "subnet1" })),
        ("GET", ["privateIps"]) => ok(json!([{ "id": "ip1" }])),
        ("GET", ["privateIps", "ip1"]) => Response {
            etag: state.moves.len(),
            ..ok(json!({ "vnicId": format!("vnic{}", state.holders[0].unwrap_or(8)) }))
        },
        _ if state.denied.contains(&request.host) => error(404),
        ("PUT", _) if request.header("if-match") != format!("v{}", state.moves.len()) => error(412),
        ("PUT", ["privateIps", "ip1"]) => assign(state, request, &body["vnicId"]),
        _ => error(404),
    }
}

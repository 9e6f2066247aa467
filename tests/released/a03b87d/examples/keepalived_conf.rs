{
let text = "vrrp_instance web {
    interface eth0
    virtual_router_id 51
    prioritty 150
    virtual_ipaddress { 10.0.0.100/24 }
}";
let read = keepalived_conf::read_text(text, "keepalived.conf".as_ref(), "lb1");

let web = &read.model.instances[0];
assert_eq!((web.vrid, web.own_priority()), (Some(51), 100));
for finding in &read.findings.all {
    println!("{finding}");
}
let printed: Vec<String> = read.findings.all.iter().map(ToString::to_string).collect();
assert_eq!(printed, ["keepalived.conf:4: unknown keyword prioritty in vrrp_instance; did you mean priority? \
    keepalived ignores the line"]);
}

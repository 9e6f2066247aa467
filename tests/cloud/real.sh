#!/usr/bin/env bash
# real.sh PACKAGE.deb: tests a private address, an Elastic IP address and a route in a real AWS account. Needs ssh, curl, and the `aws`
# command with the permission to create a VPC, a role and instances. Use an account for tests: the role may change all its routes.
#
# It creates two nodes with nginx, and a witness that is also the client. It moves the VIPs, takes a permission away, and stops the owner.
# At the end, also after an error or Ctrl-C, it deletes all that it has created.
#
# Cost: three t3.micro with disks, and four public IPv4 addresses, for about ten minutes. At list prices, that is less than 0.05 USD.
#
#   IMAGE   the AMI [default: the newest Debian 12]
#   OWN_IP  the address from which this computer reaches AWS [default: detected]
set -euo pipefail
package=$(realpath "${1:?usage: real.sh PACKAGE.deb}")
cd "$(dirname "$0")/../.."
export AWS_DEFAULT_OUTPUT=text AWS_PAGER=
name=haclusterd-test-$$ tmp=$(mktemp -d) undo=()

# at_exit ARGUMENTS…: runs `aws` with them at the end, the last ones first.
at_exit() { undo=("$*" "${undo[@]}"); }
clean() {
    local code=$?
    echo "Deleting $name"
    for step in "${undo[@]}"; do aws $step >/dev/null || { echo "NOT DELETED; run: aws $step"; code=1; }; done
    rm -r "$tmp"
    exit $code
}
trap clean EXIT
wait_for() { for _ in $(seq 60); do "$@" && return; sleep 2; done; echo "FAILED: not in time: $*"; return 1; }

echo "Creating $name"
trust='{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"sts:AssumeRole","Principal":{"Service":"ec2.amazonaws.com"}}]}'
aws iam create-role --role-name $name --assume-role-policy-document "$trust" >/dev/null
at_exit iam delete-role --role-name $name
allow() { aws iam put-role-policy --role-name $name --policy-name vip --policy-document "$1"; }
allow file://deploy/cloud/aws-policy.json
at_exit iam delete-role-policy --role-name $name --policy-name vip
aws iam create-instance-profile --instance-profile-name $name >/dev/null
at_exit iam delete-instance-profile --instance-profile-name $name
aws iam add-role-to-instance-profile --instance-profile-name $name --role-name $name >/dev/null
at_exit iam remove-role-from-instance-profile --instance-profile-name $name --role-name $name
(umask 077 && aws ec2 create-key-pair --key-name $name --query KeyMaterial >"$tmp/key")
at_exit ec2 delete-key-pair --key-name $name

vpc=$(aws ec2 create-vpc --cidr-block 10.0.0.0/16 --query Vpc.VpcId)
at_exit ec2 delete-vpc --vpc-id "$vpc"
zone=$(aws ec2 describe-instance-type-offerings --location-type availability-zone --filters Name=instance-type,Values=t3.micro \
    --query 'InstanceTypeOfferings[0].Location')
subnet=$(aws ec2 create-subnet --vpc-id "$vpc" --cidr-block 10.0.0.0/24 --availability-zone "$zone" --query Subnet.SubnetId)
at_exit ec2 delete-subnet --subnet-id "$subnet"
aws ec2 modify-subnet-attribute --subnet-id "$subnet" --map-public-ip-on-launch
gateway=$(aws ec2 create-internet-gateway --query InternetGateway.InternetGatewayId)
at_exit ec2 delete-internet-gateway --internet-gateway-id "$gateway"
aws ec2 attach-internet-gateway --internet-gateway-id "$gateway" --vpc-id "$vpc"
at_exit ec2 detach-internet-gateway --internet-gateway-id "$gateway" --vpc-id "$vpc"
table=$(aws ec2 describe-route-tables --filters "Name=vpc-id,Values=$vpc" --query 'RouteTables[0].RouteTableId')
aws ec2 create-route --route-table-id "$table" --destination-cidr-block 0.0.0.0/0 --gateway-id "$gateway" >/dev/null
group=$(aws ec2 describe-security-groups --filters "Name=vpc-id,Values=$vpc" --query 'SecurityGroups[0].GroupId')
open_port() { aws ec2 authorize-security-group-ingress --group-id "$group" --protocol tcp --port "$1" --cidr "$2" >/dev/null; }
open_port 22 "${OWN_IP:-$(curl -4fsS https://checkip.amazonaws.com)}/32"
open_port 80 0.0.0.0/0
read -r allocation elastic < <(aws ec2 allocate-address --domain vpc --query '[AllocationId,PublicIp]')
at_exit ec2 release-address --allocation-id "$allocation"

image=${IMAGE:-resolve:ssm:/aws/service/debian/release/12/latest/amd64}
for n in 1 2 3; do
    # EC2 needs some seconds to learn of a new role.
    instance[n]=$(wait_for aws ec2 run-instances --image-id "$image" --instance-type t3.micro --key-name $name --subnet-id "$subnet" \
        --private-ip-address 10.0.0.1$n --iam-instance-profile Name=$name --query 'Instances[0].InstanceId')
    at_exit ec2 wait instance-terminated --instance-ids "${instance[n]}"
    at_exit ec2 terminate-instances --instance-ids "${instance[@]}"
done
aws ec2 wait instance-running --instance-ids "${instance[@]}"
for n in 1 2; do aws ec2 modify-instance-attribute --instance-id "${instance[n]}" --no-source-dest-check; done
aws ec2 create-route --route-table-id "$table" --destination-cidr-block 172.16.0.100/32 --instance-id "${instance[2]}" >/dev/null

# The public addresses of the nodes change when the Elastic IP address moves, so ssh goes through the witness.
cat >"$tmp/ssh" <<CONFIG
Host 10.0.0.11 10.0.0.12
    ProxyJump 10.0.0.13
Host 10.0.0.13
    HostName $(aws ec2 describe-instances --instance-ids "${instance[3]}" --query 'Reservations[0].Instances[0].PublicIpAddress')
Host *
    User admin
    IdentityFile $tmp/key
    IdentitiesOnly yes
    UserKnownHostsFile $tmp/hosts
    StrictHostKeyChecking accept-new
    ConnectTimeout 5
CONFIG
at() { ssh -F "$tmp/ssh" "10.0.0.1$1" sudo bash -e <<<"$2"; }

vips="10.0.0.100 172.16.0.100 $elastic"
for n in 1 2 3; do
    wait_for scp -q -F "$tmp/ssh" "$package" 10.0.0.1$n:/tmp/haclusterd.deb
    at $n "apt-get -qq update; apt-get -qq install nginx-light curl /tmp/haclusterd.deb </dev/null; echo lb$n >/var/www/html/index.html" >/dev/null
done
at 1 "haclusterd init --name lb1 --listen 10.0.0.11 --priority 150 --nginx $(printf -- '--vip %s ' $vips); systemctl start haclusterd"
join() {
    local token
    token=$(at 1 "haclusterd token create --quiet --role $2")
    at "$1" "HACLUSTERD_TOKEN=$token haclusterd join 10.0.0.11 --name lb$1 --listen 10.0.0.1$1 --role ${*:2}; systemctl start haclusterd"
}
join 2 member --nginx
join 3 witness

# served_by NODE: waits until the node answers for all VIPs. `status` then shows how long AWS took.
served_by() {
    for vip in $vips; do wait_for at 3 "curl -sm 1 $vip | grep -qx $1"; done
    at 3 "haclusterd status || true"
}
is_healthy() { at 3 "haclusterd status" >/dev/null; }
served_by lb1
echo "Taking the permission for private addresses away"
allow "$(grep -v AssignPrivateIpAddresses deploy/cloud/aws-policy.json)"
wait_for at 3 "haclusterd status | grep 'lb2 could not take over 10.0.0.100'"
served_by lb1
allow file://deploy/cloud/aws-policy.json
wait_for is_healthy
echo "Stopping nginx on lb1"
at 1 "systemctl stop nginx"
served_by lb2
at 1 "systemctl start nginx"
served_by lb1
wait_for is_healthy
echo "Stopping the instance lb1"
aws ec2 stop-instances --force --instance-ids "${instance[1]}" >/dev/null
served_by lb2
echo "All checks passed."

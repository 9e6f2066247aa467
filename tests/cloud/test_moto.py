"""haclusterd with moto, an emulator of EC2 by other authors. It verifies the signatures and the format of the requests."""

import http.server
import json
import logging
import os
import pathlib
import subprocess
import tempfile
import threading
import time
import unittest

import boto3
from moto import settings
from moto.server import ThreadedMotoServer

os.environ.update(
    AWS_ENDPOINT_URL="http://127.0.0.1:5000", AWS_DEFAULT_REGION="eu-west-1", AWS_ACCESS_KEY_ID="a", AWS_SECRET_ACCESS_KEY="a"
)
METADATA = {"token": "t", "mac": "m", "region": "eu-west-1", "subnet-ipv4-cidr-block": "10.0.0.0/24"}


class MetadataService(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        value = METADATA.get(self.path.rsplit("/", 1)[1], "")
        self.send_response_only(200 if value else 404)
        self.end_headers()
        self.wfile.write(value.encode())

    do_PUT = do_GET


def setUpModule():
    subprocess.run("ip link set lo up && ip address add 169.254.169.254 dev lo", shell=True, check=True)
    logging.getLogger("werkzeug").disabled = True
    ThreadedMotoServer(verbose=False).start()
    server = http.server.ThreadingHTTPServer(("169.254.169.254", 80), MetadataService)
    threading.Thread(target=server.serve_forever, daemon=True).start()


class Moto(unittest.TestCase):
    def setUp(self):
        place = tempfile.TemporaryDirectory()
        self.addCleanup(place.cleanup)
        self.place, self.ec2 = pathlib.Path(place.name), boto3.client("ec2")

    def test_all_kinds_of_addresses_move(self):
        ec2, iam = self.ec2, boto3.client("iam")
        vpc = ec2.create_vpc(CidrBlock="10.0.0.0/16")["Vpc"]["VpcId"]
        subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.0.0.0/24")["Subnet"]["SubnetId"]
        own, other = (ec2.create_network_interface(SubnetId=subnet)["NetworkInterface"]["NetworkInterfaceId"] for _ in "12")
        table = ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
        ec2.create_route(RouteTableId=table, DestinationCidrBlock="172.16.0.100/32", NetworkInterfaceId=other)
        ec2.modify_network_interface_attribute(NetworkInterfaceId=own, SourceDestCheck={"Value": False})
        ec2.allocate_address(Domain="vpc", Address="203.0.113.7")
        METADATA.update({"vpc-id": vpc, "interface-id": own})
        iam.create_user(UserName="lb")
        iam.put_user_policy(UserName="lb", PolicyName="vip", PolicyDocument=pathlib.Path("../../deploy/cloud/aws-policy.json").read_text())
        key = iam.create_access_key(UserName="lb")["AccessKey"]
        self.addCleanup(setattr, settings, "INITIAL_NO_AUTH_ACTION_COUNT", settings.INITIAL_NO_AUTH_ACTION_COUNT)
        settings.INITIAL_NO_AUTH_ACTION_COUNT = 0

        env = {"AWS_ACCESS_KEY_ID": key["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": key["SecretAccessKey"]}
        env = os.environ | env | {f"HACLUSTERD_{name}": str(self.place / name) for name in ["CONFIG", "STATE_DIR", "SOCKET"]}
        init = "init --name lb1 --listen 127.0.0.1 --cloud aws --vip 10.0.0.100 --vip 203.0.113.7 --vip 172.16.0.100"
        subprocess.run([env["HACLUSTERD"], *init.split()], env=env, check=True)
        daemon = subprocess.Popen([env["HACLUSTERD"], "run"], env=env)
        self.addCleanup(daemon.wait)
        self.addCleanup(daemon.terminate)
        time.sleep(8)
        status = json.loads(subprocess.run([env["HACLUSTERD"], "status", "-o", "json"], env=env, capture_output=True).stdout)
        self.assertEqual([(vip["state"], vip["cloud"]["error"]) for vip in status["vips"]], [("active", None)] * 3)

    def test_script_for_a_real_account_removes_what_it_creates(self):
        for name in ["ssh", "scp"]:
            (self.place / name).symlink_to("/bin/true")
        image = self.ec2.describe_images()["Images"][0]["ImageId"]
        before = len(self.ec2.describe_vpcs()["Vpcs"])
        env = os.environ | {"PATH": f"{self.place}:{os.environ['PATH']}", "IMAGE": image, "OWN_IP": "192.0.2.1"}
        subprocess.run(["./real.sh", __file__], env=env, check=True)
        self.assertEqual(len(self.ec2.describe_vpcs()["Vpcs"]), before)

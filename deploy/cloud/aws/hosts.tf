# The autoscaling group, and the user data of its hosts.

locals {
  tags = { Name = var.name, haclusterd = var.name }
  hook = "ready"

  variables = {
    REGION         = data.aws_region.this.region
    GROUP          = var.name
    HOOK           = local.hook
    HOSTS          = var.hosts
    VIP            = local.vip
    SECRET         = aws_secretsmanager_secret.token.arn
    BUCKET         = aws_s3_object.package.bucket
    PACKAGE        = aws_s3_object.package.key
    PACKAGE_SHA256 = local.package_sha256
  }

  # Without their comments, these files leave more of the user data to `setup`.
  files = { for name in fileset("${path.module}/host", "*.{conf,py,service,sh,timer}") :
    name => replace(file("${path.module}/host/${name}"), "/(?m)^ *#( .*)?\\n/", "")
  }

  user_data = yamlencode({
    write_files = concat(
      [for name in ["boot.sh", "cloud.sh", "heal.py", "run-setup.sh"] : {
        path        = "/usr/local/lib/haclusterd/${name}"
        permissions = "0755"
        content     = local.files[name]
      }],
      [for name in ["haclusterd-heal.service", "haclusterd-heal.timer"] : {
        path        = "/etc/systemd/system/${name}"
        permissions = "0644"
        content     = local.files[name]
      }],
      [{
        path        = "/etc/systemd/system/haclusterd-handover@.service.d/wait-for-cloud.conf"
        permissions = "0644"
        content     = local.files["wait-for-cloud.conf"]
      }],
      [{
        path        = "/usr/local/lib/haclusterd/setup.sh"
        permissions = "0755"
        content     = "#!/bin/sh\nset -e\n${var.setup}\n"
        }, {
        path        = "/etc/haclusterd/group.env"
        permissions = "0644"
        content     = join("", [for name, value in local.variables : "${name}='${value}'\n"])
      }],
    )
    runcmd = [["/usr/local/lib/haclusterd/boot.sh"]]
  })
}

data "aws_ami" "debian" {
  owners      = ["136693071363"] # Debian
  most_recent = true

  filter {
    name   = "name"
    values = ["debian-13-${var.architecture}-*"]
  }
}

resource "aws_launch_template" "host" {
  name_prefix   = "${var.name}-"
  image_id      = data.aws_ami.debian.id
  instance_type = var.instance_type
  key_name      = var.key_name
  # EC2 allows 16 KB after compression. The module needs about 4 KB, and the rest is left for `setup`.
  user_data = base64gzip("#cloud-config\n${local.user_data}")
  tags      = local.tags

  iam_instance_profile {
    arn = aws_iam_instance_profile.host.arn
  }

  metadata_options {
    http_endpoint = "enabled"
    http_tokens   = "required"
  }

  # A new host fetches its packages and the token through its own public address.
  network_interfaces {
    associate_public_ip_address = true
    delete_on_termination       = true
    security_groups             = [aws_security_group.hosts.id]
  }

  # The role may move the VIP only to resources with these tags.
  dynamic "tag_specifications" {
    for_each = ["instance", "network-interface"]

    content {
      resource_type = tag_specifications.value
      tags          = local.tags
    }
  }
}

resource "aws_autoscaling_group" "hosts" {
  name                      = var.name
  vpc_zone_identifier       = var.subnet_ids
  min_size                  = var.hosts
  desired_capacity          = var.hosts
  max_size                  = var.hosts + 1
  wait_for_capacity_timeout = "20m"

  # An account's first launch can fail because AWS is still creating the service-linked role. The group then tries again.
  ignore_failed_scaling_activities = true

  launch_template {
    id      = aws_launch_template.host.id
    version = aws_launch_template.host.latest_version
  }

  # A host is in service once boot.sh reports that it is ready. A host that is not ready within 15 minutes is replaced.
  # `aws autoscaling describe-scaling-activities` lists the launches, and `aws ec2 get-console-output --latest` shows a host's console.
  #
  # AWS replaces hung hosts one by one, and waits for each successor. The first successor needs a majority, so if two of three hosts
  # hang, an operator must terminate both.
  initial_lifecycle_hook {
    name                 = local.hook
    lifecycle_transition = "autoscaling:EC2_INSTANCE_LAUNCHING"
    heartbeat_timeout    = 900
    default_result       = "ABANDON"
  }

  # A change of the template replaces the hosts. Each new host must be ready before an old one is terminated.
  instance_refresh {
    strategy = "Rolling"

    preferences {
      min_healthy_percentage = 100
      max_healthy_percentage = 110
      instance_warmup        = 30
    }
  }

  lifecycle {
    precondition {
      condition     = length(distinct(data.aws_subnet.hosts[*].availability_zone)) == length(var.subnet_ids)
      error_message = "Each subnet must be in its own zone."
    }
  }

  depends_on = [
    aws_iam_role_policy.host,
    aws_secretsmanager_secret_version.token,
    aws_vpc_endpoint.ec2,
    aws_vpc_security_group_egress_rule.all,
    aws_vpc_security_group_ingress_rule.cluster,
  ]
}

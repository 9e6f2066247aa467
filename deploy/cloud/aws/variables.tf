variable "name" {
  description = "Name of the autoscaling group, and prefix of the other resources. Must be unique in the account's region."
  type        = string
  default     = "haclusterd"

  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{0,30}$", var.name))
    error_message = "Expected 1 to 31 of a-z, 0-9 and -, starting with a letter."
  }
}

variable "subnet_ids" {
  description = "Subnets of one VPC, each in its own zone, with a route to an internet gateway."
  type        = list(string)

  validation {
    condition     = length(var.subnet_ids) >= 3
    error_message = "Expected at least three subnets: with fewer, the loss of one zone can take the majority."
  }
}

variable "package" {
  description = "Path of the haclusterd package that `make deb` has built."
  type        = string
}

variable "token" {
  description = "Output of `haclusterd token generate`. The state file contains it."
  type        = string
  sensitive   = true

  validation {
    condition     = can(regex("^hacl[0-9]+\\.\\S+$", trimspace(var.token)))
    error_message = "Expected the output of `haclusterd token generate`."
  }
}

# An object, so that the plan knows whether there is an address, even if the same apply allocates it.
# Do not combine it with `depends_on` on the module, because the plan can then fail.
variable "elastic_ip" {
  description = "An existing address, which the module never releases: an aws_eip, or { public_ip = \"203.0.113.7\" }. Another address needs a new group."
  type        = object({ public_ip = string })
  default     = null

  # Without a value, the lookup would match any address of the account.
  validation {
    condition     = var.elastic_ip == null ? true : can(cidrnetmask("${var.elastic_ip.public_ip}/32"))
    error_message = "Expected an IPv4 address as public_ip."
  }
}

variable "hosts" {
  description = "Number of hosts. After a change, also run `haclusterd voter expect N` on a member."
  type        = number
  default     = 3

  validation {
    condition     = var.hosts >= 3 && floor(var.hosts) == var.hosts
    error_message = "Expected a whole number of at least 3."
  }
}

variable "instance_type" {
  description = "Type of the instances."
  type        = string
  default     = "t3.small"
}

variable "architecture" {
  description = "Architecture of the package and of the instance type."
  type        = string
  default     = "amd64"

  validation {
    condition     = contains(["amd64", "arm64"], var.architecture)
    error_message = "Expected amd64 or arm64."
  }
}

variable "setup" {
  description = "Script that configures nginx, before a host joins. Without a #! line, it runs in /bin/sh. It is in the user data, so it must contain no secret."
  type        = string
  default     = ""
}

variable "ports" {
  description = "TCP ports that are open to the internet."
  type        = set(number)
  default     = [80, 443]
}

variable "key_name" {
  description = "EC2 key pair for SSH, as the user admin."
  type        = string
  default     = null
}

variable "ssh_cidrs" {
  description = "IPv4 networks that may connect to SSH."
  type        = set(string)
  default     = []
}

variable "create_ec2_endpoint" {
  description = "Set to false if the VPC already has an endpoint for EC2 with private DNS, in each of the zones."
  type        = bool
  default     = true
}

# The rights of a host. `make recipe NAME=aws` fails if a call lacks one, or if one is never used.

data "aws_partition" "this" {}

data "aws_caller_identity" "this" {}

locals {
  arn   = "arn:${data.aws_partition.this.partition}"
  scope = "${data.aws_region.this.region}:${data.aws_caller_identity.this.account_id}"
}

resource "aws_iam_role" "host" {
  name_prefix = "${var.name}-"
  tags        = local.tags

  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ec2.amazonaws.com" } }]
  })
}

resource "aws_iam_instance_profile" "host" {
  name_prefix = "${var.name}-"
  role        = aws_iam_role.host.name
  tags        = local.tags
}

resource "aws_iam_role_policy" "host" {
  name = "haclusterd"
  role = aws_iam_role.host.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        # EC2 cannot limit these actions to resources.
        Effect   = "Allow"
        Action   = ["ec2:DescribeAddresses", "ec2:DescribeInstances"]
        Resource = ["*"]
      },
      {
        Effect   = "Allow"
        Action   = ["ec2:AssociateAddress"]
        Resource = ["${local.arn}:ec2:${local.scope}:elastic-ip/${local.allocation_id}"]
      },
      {
        Effect    = "Allow"
        Action    = ["ec2:AssociateAddress"]
        Resource  = ["${local.arn}:ec2:${local.scope}:instance/*", "${local.arn}:ec2:${local.scope}:network-interface/*"]
        Condition = { StringEquals = { "aws:ResourceTag/haclusterd" = var.name } }
      },
      {
        Effect   = "Allow"
        Action   = ["s3:GetObject"]
        Resource = ["${aws_s3_bucket.package.arn}/${aws_s3_object.package.key}"]
      },
      {
        Effect   = "Allow"
        Action   = ["secretsmanager:GetSecretValue"]
        Resource = [aws_secretsmanager_secret.token.arn]
      },
      {
        Effect   = "Allow"
        Action   = ["autoscaling:CompleteLifecycleAction"]
        Resource = ["${local.arn}:autoscaling:${local.scope}:autoScalingGroup:*:autoScalingGroupName/${var.name}"]
      },
    ]
  })
}

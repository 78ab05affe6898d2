# What test_iam.py has Terraform create, change and destroy. Endpoint and keys come from the environment:
# AWS_ENDPOINT_URL, AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.

variable "generation" {
  type = number
}

provider "aws" {
  default_tags {
    tags = { "generation-${var.generation}" = "yes" }
  }
}

data "aws_caller_identity" "own" {}

data "aws_iam_policy" "boundary" {
  name = "AmazonS3FullAccess"
}

data "aws_iam_policy_document" "read" {
  statement {
    actions   = ["s3:GetObject"]
    resources = ["arn:aws:s3:::lake/${var.generation}/*"]
  }
}

resource "aws_iam_policy" "read" {
  name        = "tf-read"
  path        = "/tf/"
  description = "Reads one generation"
  policy      = data.aws_iam_policy_document.read.json
}

resource "aws_iam_user" "loader" {
  name                 = "tf-loader"
  path                 = "/tf/${var.generation}/"
  permissions_boundary = data.aws_iam_policy.boundary.arn
  force_destroy        = true
}

resource "aws_iam_access_key" "loader" {
  count  = var.generation
  user   = aws_iam_user.loader.name
  status = count.index + 1 == var.generation ? "Active" : "Inactive"
}

resource "aws_iam_user_policy" "loader" {
  user   = aws_iam_user.loader.name
  policy = data.aws_iam_policy_document.read.json
}

resource "aws_iam_group" "readers" {
  name = "tf-readers"
  path = "/tf/"
}

resource "aws_iam_user_group_membership" "loader" {
  user   = aws_iam_user.loader.name
  groups = [aws_iam_group.readers.name]
}

resource "aws_iam_group_policy_attachment" "readers" {
  group      = aws_iam_group.readers.name
  policy_arn = aws_iam_policy.read.arn
}

resource "aws_iam_openid_connect_provider" "builds" {
  url            = "https://builds.example/tf"
  client_id_list = ["plinth-${var.generation}"]
}

resource "aws_iam_role" "builds" {
  name                  = "tf-builds"
  path                  = "/tf/"
  description           = "Generation ${var.generation}"
  max_session_duration  = 3600 * var.generation
  force_detach_policies = true
  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRoleWithWebIdentity"
      Principal = { Federated = aws_iam_openid_connect_provider.builds.arn }
      Condition = { StringEquals = { "builds.example/tf:aud" = "plinth-${var.generation}" } }
      }, {
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { AWS = "arn:aws:iam::${data.aws_caller_identity.own.account_id}:root" }
    }]
  })
}

resource "aws_iam_role_policy_attachment" "builds" {
  role       = aws_iam_role.builds.name
  policy_arn = aws_iam_policy.read.arn
}

data "aws_iam_principal_policy_simulation" "builds" {
  policy_source_arn = aws_iam_role.builds.arn
  action_names      = ["s3:GetObject"]
  resource_arns     = ["arn:aws:s3:::lake/1/table"]
  depends_on        = [aws_iam_role_policy_attachment.builds, aws_iam_policy.read]
}

output "reads_the_first_generation" {
  value = data.aws_iam_principal_policy_simulation.builds.all_allowed
}

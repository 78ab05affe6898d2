# What test_terraform.py has Terraform create, change and destroy: a bucket with every configuration that Plinth supports.
# Endpoint and keys come from the environment.

variable "generation" {
  type = number
}

data "aws_caller_identity" "own" {}

locals {
  account = data.aws_caller_identity.own.account_id
}

resource "aws_s3_bucket" "reports" {
  bucket        = "tf-reports"
  force_destroy = true
}

resource "aws_s3_bucket" "lake" {
  bucket              = "tf-lake"
  force_destroy       = true
  object_lock_enabled = true
  tags                = { "generation-${var.generation}" = "yes", owner = "team ${var.generation}" }
}

resource "aws_s3_bucket_versioning" "lake" {
  bucket = aws_s3_bucket.lake.id
  versioning_configuration {
    status = "Enabled"
  }
}

resource "aws_s3_bucket_object_lock_configuration" "lake" {
  bucket = aws_s3_bucket_versioning.lake.id
  rule {
    default_retention {
      mode = "GOVERNANCE"
      days = var.generation
    }
  }
}

resource "aws_s3_bucket_ownership_controls" "lake" {
  bucket = aws_s3_bucket.lake.id
  rule {
    object_ownership = "BucketOwnerPreferred"
  }
}

resource "aws_s3_bucket_acl" "lake" {
  bucket = aws_s3_bucket_ownership_controls.lake.id
  acl    = "private"
}

resource "aws_s3_bucket_public_access_block" "lake" {
  bucket              = aws_s3_bucket.lake.id
  block_public_acls   = true
  block_public_policy = true
}

resource "aws_s3_bucket_policy" "lake" {
  bucket = aws_s3_bucket.lake.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { Service = "logging.s3.amazonaws.com" }
      Action    = "s3:PutObject"
      Resource  = "${aws_s3_bucket.lake.arn}/*"
      Condition = { ArnLike = { "aws:SourceArn" = aws_s3_bucket.reports.arn } }
    }]
  })
}

resource "aws_s3_bucket_server_side_encryption_configuration" "lake" {
  bucket = aws_s3_bucket.lake.id
  rule {
    apply_server_side_encryption_by_default {
      sse_algorithm = "AES256"
    }
  }
}

resource "aws_s3_bucket_cors_configuration" "lake" {
  bucket = aws_s3_bucket.lake.id
  cors_rule {
    allowed_methods = ["GET"]
    allowed_origins = ["https://*.example.com"]
  }
}

resource "aws_s3_bucket_website_configuration" "lake" {
  bucket = aws_s3_bucket.lake.id
  index_document {
    suffix = "index.html"
  }
}

resource "aws_s3_bucket_request_payment_configuration" "lake" {
  bucket = aws_s3_bucket.lake.id
  payer  = "BucketOwner"
}

resource "aws_s3_bucket_lifecycle_configuration" "lake" {
  bucket = aws_s3_bucket.lake.id
  rule {
    id     = "old"
    status = "Enabled"
    filter {
      prefix = "tmp/"
    }
    expiration {
      days = 30
    }
  }
  rule {
    id     = "cold"
    status = "Enabled"
    filter {
      prefix = "history/"
    }
    transition {
      days          = 30 * var.generation
      storage_class = "STANDARD_IA"
    }
    transition {
      days          = 90
      storage_class = "GLACIER_IR"
    }
    noncurrent_version_transition {
      noncurrent_days = 30
      storage_class   = "GLACIER_IR"
    }
  }
}

resource "aws_s3_bucket_logging" "lake" {
  bucket        = aws_s3_bucket.lake.id
  target_bucket = aws_s3_bucket.reports.id
  target_prefix = "logs/"
}

resource "aws_s3_bucket_inventory" "lake" {
  bucket                   = aws_s3_bucket.lake.id
  name                     = "all"
  included_object_versions = "All"
  schedule {
    frequency = "Daily"
  }
  destination {
    bucket {
      format     = "CSV"
      bucket_arn = aws_s3_bucket.reports.arn
    }
  }
}

resource "aws_s3_bucket_notification" "lake" {
  bucket = aws_s3_bucket.lake.id
  queue {
    queue_arn = "arn:aws:sqs:us-east-1:${local.account}:hook"
    events    = ["s3:ObjectCreated:*"]
  }
}

resource "aws_s3_bucket_replication_configuration" "lake" {
  bucket = aws_s3_bucket_versioning.lake.id
  role   = "arn:aws:iam::${local.account}:role/south"
  rule {
    id     = "tables"
    status = "Enabled"
    filter {
      prefix = "tables/"
    }
    delete_marker_replication {
      status = "Enabled"
    }
    destination {
      bucket = "arn:aws:s3:::tf-copies"
    }
  }
}

resource "aws_s3_object" "cold" {
  bucket        = aws_s3_bucket.reports.id
  key           = "cold.txt"
  content       = "generation ${var.generation}"
  storage_class = "STANDARD_IA"
}

resource "aws_s3_object" "readme" {
  bucket  = aws_s3_bucket.reports.id
  key     = "readme.txt"
  content = "generation ${var.generation}"
  tags    = { kind = "text" }
}

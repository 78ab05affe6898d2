// Uploads with the defaults of AWS's JavaScript SDK: directly, as a stream, and through links. Arguments: the endpoint and a bucket.
import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { PutObjectCommand, S3, UploadPartCommand } from "@aws-sdk/client-s3";
import { getSignedUrl } from "@aws-sdk/s3-request-presigner";

const [endpoint, Bucket] = process.argv.slice(2);
const s3 = new S3({ endpoint, forcePathStyle: true });

async function throughLink(command) {
  const link = await getSignedUrl(s3, command);
  assert.equal(new URL(link).searchParams.get("x-amz-checksum-crc32"), "AAAAAA==");
  const response = await fetch(link, { method: "PUT", body: "hello" });
  assert.equal(response.status, 200, await response.text());
  return response.headers.get("etag");
}

await s3.putObject({ Bucket, Key: "direct é+ ", Body: "hello" });
await s3.putObject({ Bucket, Key: "stream", Body: Readable.from([Buffer.from("hello")]), ContentLength: 5 });
await s3.copyObject({ Bucket, Key: "copy", CopySource: `${Bucket}/stream` });
await throughLink(new PutObjectCommand({ Bucket, Key: "link" }));
const { UploadId } = await s3.createMultipartUpload({ Bucket, Key: "parts" });
const ETag = await throughLink(new UploadPartCommand({ Bucket, Key: "parts", UploadId, PartNumber: 1 }));
await s3.completeMultipartUpload({ Bucket, Key: "parts", UploadId, MultipartUpload: { Parts: [{ PartNumber: 1, ETag }] } });

const Objects = (await s3.listObjectsV2({ Bucket })).Contents.map(({ Key }) => ({ Key }));
for (const { Key } of Objects) {
  // The SDK compares the bytes with the stored checksum.
  assert.equal(await (await s3.getObject({ Bucket, Key })).Body.transformToString(), "hello");
}
console.log((await s3.deleteObjects({ Bucket, Delete: { Objects } })).Deleted.length);

"""boto3 as a client of the bench: `PREFIX BYTES CLIENTS SECONDS` uploads objects until the seconds have passed.

Over HTTPS, boto3 sends each body in chunks, with a checksum after it. The script prints the number of objects and their seconds. The
endpoint, its CA, the keys and the bucket come from the environment.
"""

import concurrent.futures
import io
import os
import sys
import tempfile
import time

import boto3
import botocore.config


def main(ca_file: str, prefix: str, size: int, clients: int, seconds: float) -> None:
    # Every error is to reach the table.
    config = botocore.config.Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "path"}, max_pool_connections=clients)
    s3 = boto3.client("s3", endpoint_url=os.environ["ENDPOINT"], region_name="us-east-1", verify=ca_file, config=config)
    body = os.urandom(size)
    began = time.monotonic()

    def upload(client: int) -> int:
        count = 0
        while count == 0 or time.monotonic() - began < seconds:
            s3.put_object(Bucket=os.environ["BUCKET"], Key=f"{prefix}{client}-{count}", Body=io.BytesIO(body))
            count += 1
        return count

    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        print(sum(pool.map(upload, range(clients))), time.monotonic() - began)


with tempfile.NamedTemporaryFile("w") as ca:
    print(os.environ["CA_PEM"], file=ca, flush=True)
    main(ca.name, sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), float(sys.argv[4]))

"""Requests URLs with Python's default certificate checks. check.sh describes the input and the output."""

import ssl
import sys
import urllib.error
import urllib.request


def request(trusted: str, url: str) -> str:
    context = ssl.create_default_context(cafile=trusted)
    if sys.version_info >= (3, 13) and not context.verify_flags & ssl.VERIFY_X509_STRICT:
        sys.exit("this build of Python lacks the strict default checks")
    context.load_cert_chain("access/client.crt", "access/client.key")
    try:
        with urllib.request.urlopen(url, context=context) as response:
            return str(response.status)
    except urllib.error.URLError as error:
        if not isinstance(error.reason, ssl.SSLCertVerificationError):
            raise
        print(error, file=sys.stderr)
        return "untrusted"


for line in sys.stdin:
    print(line.strip(), request(*line.split()))

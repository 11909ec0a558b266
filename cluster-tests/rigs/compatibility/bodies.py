"""Values and variations of request bodies."""

import base64

Body = dict[str, object]

PLAINTEXT = base64.b64encode(b"message").decode()
CONTEXT = base64.b64encode(b"context").decode()
NONCE = base64.b64encode(b"twelve bytes").decode()
KEY = base64.b64encode(bytes(range(32))).decode()


def variants(required: Body, **optional: object) -> list[Body]:
    """Returns the required fields alone, with an unknown field, and with each optional field, both set and null.

    A tuple holds several values to try for one field.
    """
    bodies = [required, required | {"superfluous": [1]}]
    for name, values in optional.items():
        bodies += [required | {name: value} for value in (*(values if isinstance(values, tuple) else [values]), None)]
    return bodies

"""Load a configuration and collect its error messages."""

import pytest

from failoverd.config.document import ConfigurationErrors
from failoverd.config.load import load


def told(file, **options):
    with pytest.raises(ConfigurationErrors) as caught:
        load(file, **options)
    return [str(message).removeprefix(f"{file.parent}/") for message in caught.value.messages]

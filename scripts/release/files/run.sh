#!/bin/sh
# The agent of a Kairos image runs this once, in the unpacked bundle. /opt and /usr/local survive a reboot there.
# Never write /usr/bin/kairos: it is the operating system's own program.
set -eu
./kairos/bin/kairos self activate

# The agent searches PATH first, so a provider here replaces the image's provider of the same name.
for provider in kairos/bin/agent-provider-*; do
    if [ -e "$provider" ]; then ln -sf "/opt/kairos/current/bin/${provider##*/}" /usr/local/bin/; fi
done

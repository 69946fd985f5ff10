# shellcheck shell=bash disable=SC2034
ABOUT="the API has a virtual IP from keepalived, and haproxy runs on each control plane: no write to the API fails"
CONTROL_PLANES=3 BALANCER=keepalived MUST_ANSWER=(api api_open api_service)

// Package containers runs the files that users deploy: the Dockerfile, compose.yaml and the systemd
// unit. The tests need a Docker engine with Compose, and the images that .ci/images builds:
//
//	.ci/run containers
//
// They skip unless STELE_CONTAINERS=1. Each test has its own network, volumes and loopback address.
package containers

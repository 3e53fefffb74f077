# The image for kubernetes.yaml and deployment.yaml, which run the stele command. It also contains the
# program cluster, which the manifests of earlier releases run. Build it in the repository's root:
#
#   docker build -f examples/cluster/Dockerfile -t stele-cluster:1.0.0 .
#
# For a program of your own, copy this file to its module and add --build-arg PACKAGES=./cmd/NAME.
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG PACKAGES="./examples/cluster ./topic/admin/cmd/stele"
RUN CGO_ENABLED=0 go build -trimpath -o /out/ $PACKAGES

# The manifests need sh, buckets need the public CA certificates, and recurring jobs need time zones.
FROM alpine:3.22
RUN apk add --no-cache ca-certificates tzdata && mkdir /data && chown 1000:1000 /data
COPY --from=build /out/ /usr/local/bin/
USER 1000:1000
WORKDIR /data

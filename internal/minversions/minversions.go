//go:build minversions

// Package minversions keeps "go mod tidy" from dropping the requirement of genproto from go.mod. It
// is never built, so no program links or downloads genproto because of it.
//
// Pebble's dependency github.com/cockroachdb/errors requires an old genproto, which still contains
// googleapis/rpc. That package has since become a module of its own. A host program that adds gRPC
// would have both modules, and the import would be ambiguous.
//
// Require no other module that Stele does not link. Its own requirements would raise the versions
// of the host's libraries, perhaps only in part. .ci/host checks this.
package minversions

import _ "google.golang.org/genproto/protobuf/field_mask" // any package of the module will do

// Package genproto keeps "go mod tidy" from dropping a requirement. Nothing imports it.
//
// Pebble's dependencies require a version of google.golang.org/genproto that contains
// googleapis/rpc, and gRPC requires the module into which that has since moved. Unless this
// module requires a later version, the import is ambiguous in the programs that use it.
package genproto

import _ "google.golang.org/genproto/protobuf/field_mask" // any package of that module will do

package grpctransport

import (
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
)

// Method is the full name of the only RPC, as interceptors see it.
const Method = "/" + serviceName + "/" + streamName

const (
	serviceName = "stele.transport.v1.Tunnel"
	streamName  = "Connect"
	protoFile   = "stele/transport/v1/tunnel.proto"

	acceptHeader = "stele-tunnel"

	// maxChunk keeps an encoded message within gRPC's 32 KiB buffers.
	maxChunk = 32<<10 - 16
)

// registerDescriptor describes the service as generated code would. Reflection
// clients fail on a server that lists a service it cannot describe.
var registerDescriptor = sync.OnceValue(func() error {
	// The registry panics on a duplicate, and the host may have generated its own copy.
	if _, err := protoregistry.GlobalFiles.FindDescriptorByName(serviceName); err == nil {
		return nil
	}
	if _, err := protoregistry.GlobalFiles.FindFileByPath(protoFile); err == nil {
		return nil
	}

	chunk := proto.String(".google.protobuf.BytesValue")
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name:       proto.String(protoFile),
		Package:    proto.String("stele.transport.v1"),
		Syntax:     proto.String("proto3"),
		Dependency: []string{"google/protobuf/wrappers.proto"},
		Service: []*descriptorpb.ServiceDescriptorProto{{
			Name: proto.String("Tunnel"),
			Method: []*descriptorpb.MethodDescriptorProto{{
				Name:            proto.String(streamName),
				InputType:       chunk,
				OutputType:      chunk,
				ClientStreaming: proto.Bool(true),
				ServerStreaming: proto.Bool(true),
			}},
		}},
	}, protoregistry.GlobalFiles)
	if err != nil {
		return err
	}
	return protoregistry.GlobalFiles.RegisterFile(file)
})

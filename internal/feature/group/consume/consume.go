// Package consume holds what the values of package topic/group hide from users, and the engine's consumers need.
package consume

import (
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/storage"
)

// A Delivery says how a consumer got a record.
type Delivery struct {
	Claim    Claim          // nil in a record that no consumer has delivered
	After    ext.Position   // the position that follows the record
	Previous storage.Offset // of the record delivered before it, or -1
	Stamp    int64          // append time, Unix ms

	// These let a store mark the record as handled; see ident.Delivery.
	Source  *ident.Source
	Origins *ident.Origins
	Attempt *ident.Attempt
}

// A Claim is a consumer's hold on a partition. Its only implementation is in a higher layer, with the consumer.
type Claim interface{ IsClaim() }

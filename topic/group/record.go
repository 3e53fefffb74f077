package group

import (
	"time"

	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/group/consume"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A Record is a record delivered to a stele.Consumer. The caller may keep it.
type Record struct {
	topic.Record
	Topic     string
	Partition uint32
	Offset    storage.Offset

	delivery consume.Delivery
}

// AppendTime returns when the record was appended, by its leader's clock and to the
// millisecond.
func (r Record) AppendTime() time.Time { return time.UnixMilli(r.delivery.Stamp) }

// Internals makes r a kv.Job. It is reserved for the packages of this module, and its result may change in any release.
func (r Record) Internals() ident.Delivery {
	return ident.Delivery{
		Source:  r.delivery.Source,
		Offset:  r.delivery.After.Offset - 1,
		Origins: r.delivery.Origins,
		Record:  r.Record,
		Attempt: r.delivery.Attempt,
	}
}

// Internals is reserved for the packages of this module. Its result may change in any release.
func Internals(r *Record) *consume.Delivery { return &r.delivery }

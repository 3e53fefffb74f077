package lanes

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"hash/maphash"
	"strconv"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

const (
	priorities    = 5
	usualPriority = 3
)

// seed keeps producers from choosing keys that collide. A collision only orders two keys as one.
var seed = maphash.MakeSeed()

// A Label is what an Index needs to know of a record.
type Label struct {
	Offset          storage.Offset
	Tenant          string
	Foreign         bool // it was redriven for another queue
	InvalidPriority bool

	key      uint64 // hashed with the tenant; 0 if the job has no order
	priority uint8  // from 1; 0 stands for usualPriority
}

// LabelOf returns the label of a record. It shares the tenant's name with an earlier label if it can.
func LabelOf(f *queuestate.Flow, o storage.Offset, r *record.Record, earlier *Label) Label {
	l := Label{Offset: o, Tenant: earlier.Tenant}
	if name := lastHeader(r, f.TenantHeader); string(name) != l.Tenant {
		l.Tenant = TenantName(string(name))
	}

	if text := bytes.TrimSpace(lastHeader(r, f.PriorityHeader)); len(text) > 0 {
		n, err := strconv.Atoi(string(text))
		if l.InvalidPriority = err != nil || n < 1 || n > priorities; !l.InvalidPriority {
			l.priority = uint8(n)
		}
	}

	if f.OrderByKey && len(r.Key) > 0 {
		l.key = (maphash.Bytes(seed, r.Key)*31 + maphash.String(seed, l.Tenant)) | 1
	}
	return l
}

// lastHeader returns the value of the last header with a name, or nil if the name is empty.
func lastHeader(r *record.Record, name string) []byte {
	for i := len(r.Headers) - 1; i >= 0 && name != ""; i-- {
		if r.Headers[i].Key == name {
			return r.Headers[i].Value
		}
	}
	return nil
}

// TenantName returns the name under which a queue knows a tenant. Cutting a long name alone would merge two
// tenants, so that canceling the jobs of one would cancel the other's.
func TenantName(name string) string {
	if len(name) <= queuestate.MaxTenant {
		return name
	}

	sum := sha256.Sum256([]byte(name))
	suffix := "#" + hex.EncodeToString(sum[:16])
	return name[:queuestate.MaxTenant-len(suffix)] + suffix
}

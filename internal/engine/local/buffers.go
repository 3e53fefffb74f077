package local

import "sync"

// A Buffer holds data read from a log.
type Buffer struct{ Bytes []byte }

// Buffers is a pool of read buffers.
type Buffers struct {
	MaxBytes int // larger buffers are not reused
	pool     sync.Pool
}

// Get returns a buffer, which may be empty.
func (p *Buffers) Get() *Buffer {
	if b, ok := p.pool.Get().(*Buffer); ok {
		return b
	}
	return new(Buffer)
}

// Put returns b to the pool.
func (p *Buffers) Put(b *Buffer) {
	if cap(b.Bytes) <= p.MaxBytes {
		p.pool.Put(b)
	}
}

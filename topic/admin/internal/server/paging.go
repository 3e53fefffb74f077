package server

import (
	"cmp"
	"iter"
	"strconv"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// paging selects a page of a listing.
type paging struct {
	N        int    `param:"n" max:"1000" help:"largest <number> of items (default 50)"`
	Cursor   string `param:"cursor,private" help:"continue at the <cursor> of the previous page"`
	MaxBytes Bytes  `param:"max-bytes" help:"cut keys, values and headers short at this <size> (default none)"`
}

func (p paging) limit() int { return cmp.Or(p.N, 50) }

// number returns the cursor as a number.
func (p paging) number() (int64, error) {
	n, err := strconv.ParseInt(cmp.Or(p.Cursor, "0"), 10, 64)
	if err != nil || n < 0 {
		return 0, errCursor
	}
	return n, nil
}

var errCursor = badRequest("cursor: want that of an earlier page")

// A pager fills a page up to its number of items, or to pageBytes.
type pager[T any] struct {
	paging
	page api.Page[T]
	size int
}

func newPager[T any](p paging) *pager[T] {
	return &pager[T]{paging: p, page: api.Page[T]{Items: []T{}}}
}

func (p *pager[T]) full() bool { return len(p.page.Items) >= p.limit() || p.size >= pageBytes }

// content converts a record for an item of the page.
func (p *pager[T]) content(r *stele.Record) api.Content {
	c, size := api.ContentOf(r, int(p.MaxBytes))
	p.size += size
	return c
}

func (p *pager[T]) add(item T) { p.page.Items = append(p.page.Items, item) }

// pageOf returns a page of a sequence. Its cursor counts the items before the next page.
func pageOf[V, T any](in paging, all iter.Seq2[V, error], convert func(*pager[T], V) T) (api.Page[T], error) {
	p := newPager[T](in)
	skip, err := in.number()
	if err != nil {
		return p.page, err
	}
	seen := int64(0)
	for v, err := range all {
		if err != nil {
			return p.page, err
		}
		if p.full() {
			p.page.Cursor = api.Itoa(seen)
			break
		}
		seen++
		if seen > skip {
			p.add(convert(p, v))
		}
	}
	return p.page, nil
}

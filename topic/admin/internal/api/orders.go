package api

// OrderAnswer is what became of an order.
type OrderAnswer struct {
	Done string `json:"done"` // a sentence
}

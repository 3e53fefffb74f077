package api

// OrderAnswer is the result of an administrative request.
type OrderAnswer struct {
	Done string `json:"done"` // a sentence
}

"""The examples with kill points, as the spec package of a stack."""
